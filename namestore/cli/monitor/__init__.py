"""`namestore-cli monitor`: places the leader, replaces dead voters, and scales read replicas.

The monitor is an ordinary client, and the cluster works without it. `plan` decides, without I/O.
`run` reads the statuses and carries out the decisions; `hosts` runs the operator's command.
"""
