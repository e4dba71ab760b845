"""Access control: ACLs, privilege checks and password verifiers."""
