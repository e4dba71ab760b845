"""Real and simulated clusters with fault injection, for the tests of txndb and of applications that use it.

`world` provides a simulated cluster that is accessed through the ordinary driver. `cluster` provides a cluster of real
processes, and `plugin` offers both as pytest fixtures. Database nodes do not depend on this package.
"""
