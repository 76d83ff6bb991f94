"""How a cluster is, and what to do about it. For `raftkv status` and the console; it works with raftkv and with etcd.

    verdict  the answer in a sentence, and as JSON
   findings  what is wrong, and its remedy
   commands  what to type, for systemd, Compose or `raftkv cluster`
      drift  settings in which members differ
    figures  what the answers of a member say about it
member_page  a member's state without a login
       view  the answers of all members
    metrics  the text of /metrics

It knows no network: the callers ask the members.
"""
