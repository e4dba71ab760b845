"""A mode of the differential tester that takes its productions from `grammar.lark`.

A grammar says nothing about names and types, so few of its sentences are valid. The tester therefore starts from plain
examples, which it parses into derivations. It then changes a derivation step by step as the grammar allows, and keeps
each step that PostgreSQL accepts. Each place that takes an expression gets NULL, a constant, a parameter, a PL/pgSQL
variable, a subquery and an outer column.

Each case runs in a transaction that is rolled back. After DML, the tester compares the tables. After DDL, it also
compares the catalog, the values of stored expressions, and random writes. It treats these differences specially:

- If PostgreSQL's own result changes with the order of the stored rows, the plan, or one more sort key, it is counted as
  left open by SQL. So is an error in an expression that PostgreSQL does not need, outside CASE and COALESCE.
- txndb gets a sample of the statements that PostgreSQL refuses. It may accept them, but must not miss a violated
  constraint or have an internal error.
- A difference that the manual documents is listed in `known_differences.py`, and the run counts it.

A run ends with what it never compared, and with the operands that PostgreSQL refuses in a place. Only statements that
succeed on both servers count as compared.

    productions.py    reads the grammar, and lists its productions and the places that take an expression
    derivations.py    parses a statement into the productions that it uses, and writes it again
    examples.py       loads the examples, and the reasons why some productions are not drawn
    operands.py       has the values of each type: constants, parameters, variables, subqueries and columns
    variations.py     changes a derivation
    cases.py          turns derivations into the statements that are sent
    tables.py         creates the tables
    probes.py         shows what a case has done to them
    unspecified.py    recognizes results that SQL leaves open
    coverage.py       reports what was never compared
    trial.py          runs a seed
    unread_fields.py  finds the fields of the syntax tree that a statement sets, and that txndb never reads
"""
