"""Who may do what: lists of rights, what a role may by them, and what passwords are tested by."""
