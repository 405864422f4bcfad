"""The quick tier: ``trial tests.unit``. Its folders mirror the packages of ``pico``."""

from pico.dialing import settings

# Whatever its home directory is, an agent warns if root has joined a fleet on the same machine.
settings.SYSTEM_IDENTITY = "/nonexistent/pico-identity/identity.json"
