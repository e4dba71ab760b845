"""Code that tests share, by subject. Test modules import from here and never from each other."""
