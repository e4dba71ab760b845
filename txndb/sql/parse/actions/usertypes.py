"""Parser actions for composite types and domains."""

from __future__ import annotations

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.routines import AlterComposite, AlterDomain, CommentConstraint, CreateComposite
from txndb.sql.parse.ast.statements import CreateCollation, RefreshCollation
from txndb.sql.parse.tokens import Token

create_composite = NodeBuilder(CreateComposite, "name attributes", attributes=())
alter_composite = NodeBuilder(AlterComposite, "name actions")
add_attribute = NodeBuilder(ast.AddColumn, "column _cascade")
rename_attribute = NodeBuilder(ast.RenameColumn, "old new _cascade")
retype_attribute = NodeBuilder(ast.SetType, "column type _cascade")
alter_domain = NodeBuilder(AlterDomain, "name action")
add_domain_not_null = NodeBuilder(ast.SetNotNull, "name", column="", not_null=True, origin="ADD")
domain_default = NodeBuilder(ast.SetDefault, "expr", column="")
create_collation = NodeBuilder(CreateCollation, "if_not_exists name options")
copy_collation = NodeBuilder(CreateCollation, "if_not_exists name source")
rename_collation = NodeBuilder(ast.Rename, "name new", kind=ObjectKind.COLLATION)
move_collation = NodeBuilder(ast.Rename, "name new", kind=ObjectKind.COLLATION, schema=True)
own_collation = NodeBuilder(ast.Owner, "name role", kind=ObjectKind.COLLATION)
refresh_collation = NodeBuilder(RefreshCollation, "name")
rename_domain = NodeBuilder(ast.Rename, "name new", kind=ObjectKind.DOMAIN)
move_domain = NodeBuilder(ast.Rename, "name new", kind=ObjectKind.DOMAIN, schema=True)
own_domain = NodeBuilder(ast.Owner, "name role", kind=ObjectKind.DOMAIN)
comment_domain = NodeBuilder(ast.Comment, "name text", kind=ObjectKind.TYPE)


def domain_not_null(ctx: ParseContext, pos: int, word: Token) -> ast.AlterAction:
    return ast.SetNotNull("", word.kind == "SET", pos=pos)


def comment_domain_constraint(
    ctx: ParseContext, pos: int, constraint: Token, name: ast.Name, text: str | None
) -> AlterDomain:
    return AlterDomain(name, CommentConstraint(constraint.value, text or ""), pos=pos)
