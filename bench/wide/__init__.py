"""Each feature through each interface, beside a peer or a baseline in the same run.

Every group is a program that prints its rows. It runs in a new process, folder and database.
"""
