"""Who may call a node, and how much: identities, rights, limits, certificates and ports."""
