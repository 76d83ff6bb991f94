"""The how-tos of the manual, run as they are printed."""
