"""Diagnoses a raftkv or etcd cluster, for `raftkv status`, `raftkv cluster status` and the console.

    summary  the verdict in one sentence, and as JSON
   findings  the problems, each with its remedy
   commands  the commands to suggest, for systemd, Compose or `raftkv cluster`
      drift  settings that differ between members
      links  the links between members, and how many failures they tolerate
 thresholds  the limits that the findings share with the alerts
   readings  values derived from a member's report
  collector  combines the reports of all members into a view
member_page  a report from /raftkv/member, which needs no login
       view  the data types
    metrics  a parser for /metrics

This package does no I/O: callers fetch the reports.
"""
