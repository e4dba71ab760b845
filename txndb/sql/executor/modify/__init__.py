"""The executor of INSERT, UPDATE, DELETE and MERGE: `ModifyTable` and its parts."""
