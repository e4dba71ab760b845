"""Who may reach a node: its certificates, the rules for clients, and the ways of logging in."""
