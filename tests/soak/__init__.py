"""The soak test (``make soak``): a cluster serves mixed traffic for an hour while its nodes and agents change.

Start reading at ``__main__.py``. ``cluster.py`` runs and changes the programs, ``fleet.py`` the database and the
devices, ``managed.py`` the managed agent, and ``customers.py`` the gateway and ``ssh -L``. ``traffic.py`` has the
clients, ``service.py`` is the service behind the agents, and ``verdict.py`` decides whether the run has passed.
"""
