"""The abstract syntax tree of the SQL dialect, which the parser produces and the binder reads.

Nodes are frozen msgspec structs. Nothing is resolved: names are the case-folded identifiers as written, and the only
types are those that the statement spells out. The standard's special syntax is already desugared: `extract(x FROM y)`,
`substring`, `trim`, `position`, `overlay` and `AT TIME ZONE` are `FunctionCall`s as in PostgreSQL's own parser, and
`date '…'` is a `Cast`.

Invariants
 1. `pos` is the 1-based character position of the token at which PostgreSQL would report an error: the operator of a
    binary expression, and otherwise the node's first token. It is 0 only in nodes that do not come from SQL text.
 2. Equality and hash ignore positions, so that `GROUP BY a + 1` can be matched with `SELECT a + 1`.
 3. Sequences are tuples, an absent optional part is None, and unquoted identifiers are folded to lower case.
 4. A tree is at most `limits.STATEMENT_DEPTH_MAX` nodes deep, so code that recurses over it needs no depth check.
"""

from txndb.sql.parse.ast.objects import *  # noqa: F403 - this module only gathers the nodes
from txndb.sql.parse.ast.partitions import *  # noqa: F403 - this module only gathers the nodes
from txndb.sql.parse.ast.queries import *  # noqa: F403 - this module only gathers the nodes
from txndb.sql.parse.ast.sql_json import *  # noqa: F403 - this module only gathers the nodes
from txndb.sql.parse.ast.statements import *  # noqa: F403 - this module only gathers the nodes
