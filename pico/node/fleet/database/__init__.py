"""The fleet's database on SQLite or PostgreSQL: its tables, connections, transactions and backups.

Start with ``schema`` for the tables, and with ``transaction`` for the rules that every statement has to follow.
"""
