"""Durability: checkpoints, and rolling back to the last one after a crash.

checkpoint_file   names the last durable snapshot, and has its two meta pages
store_checkpoint  makes a newer snapshot durable while the store is in use; write_back helps in small steps
datadir           every file of the data directory, its lock, and the order of renames
recovery          prepares the directory for the next open after any crash
"""
