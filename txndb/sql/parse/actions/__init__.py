"""What builds the syntax tree: a function for each alias of the grammar, in a module for each subject.

An action is called with the `Reading`, the rule's position and its kept children; tokens are `Token`s, lists are
lists. A new module is named in `index.py`.
"""
