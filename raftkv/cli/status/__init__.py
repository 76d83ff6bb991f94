"""`raftkv status`, around `raftkv.observability.health`.

report  the answer as text
  look  asks all members at the same time
caller  the flags that suggested commands need
 pages  the HTTP pages of one member
"""
