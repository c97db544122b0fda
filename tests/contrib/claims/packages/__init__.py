"""Small applications that use namestore together with other people's packages.

Many packages patch their framework, so `test_packages.py` runs each module in its own process.
A module has its models and a function `run`. Its settings for Django are in that test.
"""
