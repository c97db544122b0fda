"""Whole clusters on simulated time, disks and networks. A seed determines each run completely."""
