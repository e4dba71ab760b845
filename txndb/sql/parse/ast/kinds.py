"""Enums for the keywords that tell variants of a statement apart, such as DROP TABLE and DROP VIEW."""

from __future__ import annotations

from txndb.primitives.kinds import Kind


class ObjectKind(Kind):
    """The kind of the object that a statement names. Its value is the SQL keywords, which also form the command tag."""

    TABLE = "TABLE"
    INDEX = "INDEX"
    COLUMN = "COLUMN"
    CONSTRAINT = "CONSTRAINT"
    VIEW = "VIEW"
    MATERIALIZED_VIEW = "MATERIALIZED VIEW"
    SEQUENCE = "SEQUENCE"
    TYPE = "TYPE"
    DOMAIN = "DOMAIN"
    COLLATION = "COLLATION"
    SEARCH_CONFIGURATION = "TEXT SEARCH CONFIGURATION"
    SEARCH_DICTIONARY = "TEXT SEARCH DICTIONARY"
    EXTENSION = "EXTENSION"
    FUNCTION = "FUNCTION"
    PROCEDURE = "PROCEDURE"
    ROUTINE = "ROUTINE"
    AGGREGATE = "AGGREGATE"
    PUBLICATION = "PUBLICATION"
    SUBSCRIPTION = "SUBSCRIPTION"
    LARGE_OBJECT = "LARGE OBJECT"
    SCHEMA = "SCHEMA"
    DATABASE = "DATABASE"
    TABLESPACE = "TABLESPACE"
    CLUSTER = "CLUSTER"


class ReplicaIdentityKind(Kind):
    """The columns that identify a changed row, as REPLICA IDENTITY chooses them. Its value is the SQL keyword."""

    DEFAULT = "DEFAULT"
    NOTHING = "NOTHING"
    FULL = "FULL"
    INDEX = "INDEX"
