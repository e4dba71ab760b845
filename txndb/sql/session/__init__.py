"""Sessions: the state that a connection holds between statements. `session.py` lists the parts."""
