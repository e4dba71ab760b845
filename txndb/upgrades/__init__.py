"""Reads what earlier releases stored, and brings it up to date. No other package writes or converts an old form.

A store at the previous release's cluster version can still hold every form of every release, and so can a backup. The
steps here therefore look at the data, and never at the version that wrote it. Each is one transaction, and may be
repeated.

A few old forms are read where their format is defined, because they are never converted: Raft commands in logs, the
counters of sequences, row versions before they are sorted into live rows, and backups of format 1.
"""
