"""Replaces a lost member, as in docs/operations/members.md, "Replacing a lost member".

  replacement  removes the old member, adds the new one as a learner, and promotes it
start_command  the instructions for starting the new member
         plan  which steps remain, so that an interrupted replacement can be resumed
"""
