"""The parser actions: callables that build the syntax tree as the parser reduces grammar rules.

Each alias in the grammar (the name after `->`) has an action of the same name. The modules group them by subject.

An action is called with the `ParseContext`, the rule's position in the text and the children that the grammar does not
filter out. Tokens are passed as `Token`s and lists as lists. If a rule only copies its children into the fields of a
node, its action is a `NodeBuilder`. The commonest statements use plain functions even then, because they are faster.
"""
