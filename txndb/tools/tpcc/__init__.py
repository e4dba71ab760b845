"""A workload derived from the TPC Benchmark C, revision 5.11. Comments cite the clauses of that specification.

It has the nine tables with their foreign keys, the five transactions in their usual mix, and the consistency
conditions. Clients neither think nor type, so the throughput is not comparable with an audited tpmC.

On txndb, the tables are co-located by warehouse, and each client goes to the node that leads its warehouse.
"""
