"""Defines `Datum`, the type annotation for SQL values."""

from __future__ import annotations

from typing import Any, TypeAlias

Datum: TypeAlias = Any
"""A SQL value in its internal representation, or None for NULL.

Its Python type depends on its SQL type, which is known only at run time.
"""
