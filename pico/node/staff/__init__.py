"""The company's own people: their tokens, how they sign in, and what the login host serves to them.

Start with :mod:`.tokens`, which applies the rules in ``login.staff``. :mod:`.sign_in` turns a login at the identity
provider into a token, and :mod:`.site` serves the fleet's API and console. This package may import all others of the
node except :mod:`pico.node.server`, and only nodes with ``login.staff`` load it.
"""
