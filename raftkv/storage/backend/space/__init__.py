"""Disk space. Writing a mapped page that has no disk block kills the process, so space is reserved before each write.

reservation       blocks reserved ahead of each transaction
open_size         how much the open transaction can have changed
copy_on_write     file systems on which that is not enough
map_size          how large the memory map is, which bounds the store
reader_table      the place and the blocks of LMDB's reader table
extents, volume   a file's blocks, and the volume that holds a directory, as the kernel reports them
"""
