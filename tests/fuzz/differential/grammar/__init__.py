"""A mode of the differential tester that takes its productions from `grammar.lark`, and compares with PostgreSQL 18.

A grammar says nothing about names and types, so few of its sentences are valid. The tester therefore starts from plain
examples, which it parses into derivations. It then changes a derivation step by step as the grammar allows, and keeps
each step that PostgreSQL accepts.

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
