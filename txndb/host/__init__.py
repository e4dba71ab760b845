"""What depends on the operating system: files, clocks, memory, sockets and the detection of silent peers."""
