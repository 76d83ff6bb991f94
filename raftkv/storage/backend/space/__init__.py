"""Room on the disk. A page that finds no block kills the process, so there must be room before anything is written.

reservation       blocks reserved ahead of each transaction
copy_on_write     file systems on which that is not enough
map_size          how large the memory map is, which bounds the store
reader_table      blocks for LMDB's reader table
extents, volume   what the system says about a file's blocks, and about the disk below a directory
"""
