"""The parser actions build the syntax tree: one function per alias of the grammar, one module per subject.

An action is called with the `ParseContext`, the rule's position and the children that the grammar does not filter out.
Tokens are passed as `Token`s and lists as lists. A new module must be added to `index.py`.
"""
