"""What keeps releases compatible with each other: their versions and builds."""
