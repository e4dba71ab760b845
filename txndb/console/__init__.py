"""Read-only HTML pages: the web console, which shows the whole cluster from any node, and the simulator's timeline."""
