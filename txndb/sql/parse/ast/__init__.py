"""The abstract syntax of the SQL dialect: what the parser makes and the binder reads.

Nodes are frozen msgspec structs. Nothing is resolved: names are the folded identifiers as written, and the only types
are those that the statement spells out. The standard's special syntax is already desugared: `extract(x FROM y)`,
`substring`, `trim`, `position`, `overlay` and `AT TIME ZONE` are `FunctionCall`s as in PostgreSQL's own parser, and
`date '…'` is a `Cast`.

Invariants
 1. `pos` is the 1-based character position of the token PostgreSQL would report an error at (an operator's for
    binary expressions, the first token's otherwise); 0 only in nodes made by code.
 2. Equality and hash ignore positions, so that `GROUP BY a + 1` can be matched with `SELECT a + 1`.
 3. Sequences are tuples; an absent optional is None; identifiers are folded (unquoted ones to lower case).
 4. A tree is at most `limits.STATEMENT_DEPTH_MAX` nodes deep, so a recursive reader needs no guard of its own.
"""

from txndb.sql.parse.ast.objects import *  # noqa: F403 - this module only gathers the nodes
from txndb.sql.parse.ast.partitions import *  # noqa: F403 - this module only gathers the nodes
from txndb.sql.parse.ast.queries import *  # noqa: F403 - this module only gathers the nodes
from txndb.sql.parse.ast.statements import *  # noqa: F403 - this module only gathers the nodes
