"""The basic types that all layers share: identifiers, timestamps, SQL values and string enums."""
