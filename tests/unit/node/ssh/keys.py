"""The keys of SSH clients."""

from __future__ import annotations

ED25519 = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIDa9TaOXb8A0l7j1kPs4pCa3p6oXxzIXqkPGmwEJkCXn"
ECDSA = (
    "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBLXo0QUCDvhsPGXbVvbUmLFSrMRAG0KRLdEn6Jgv"
    "BLUOIhv1vZl+LJYaOU0qPPRyOMLSWsE0mYxvbbpxhGTSAuk="
)
