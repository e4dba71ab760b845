"""The parser actions build the syntax tree: one action per alias of the grammar, one module per subject.

An action is called with the `ParseContext`, the rule's position and the children that the grammar does not filter out.
Tokens are passed as `Token`s and lists as lists. A rule that only fills in a node has a `NodeBuilder`,
except in the commonest statements, where a function is faster.
"""
