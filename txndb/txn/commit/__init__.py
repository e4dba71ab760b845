"""The commit of one attempt. `committer` chooses a protocol and runs it, with the help of the other modules."""
