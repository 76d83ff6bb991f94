"""Deterministic simulation of whole members: virtual time, and network and disk faults, all derived from one seed."""
