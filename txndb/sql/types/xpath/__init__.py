"""XPath 1.0 over values of the type xml."""
