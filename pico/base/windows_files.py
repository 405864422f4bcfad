"""Private files on Windows, where access control lists decide instead of permission bits.

A private file can be used by the account that has created it, by administrators and by the system. Below
:func:`service_directory`, it can also be used by the service whose directory that is.
"""

from __future__ import annotations

import msvcrt
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha1
from pathlib import Path
from typing import Any, Final

assert sys.platform == "win32"

import pywintypes  # noqa: E402
import win32api  # noqa: E402
import win32file  # noqa: E402
import win32security  # noqa: E402

#: The name of the service of ``pico service install``. Each fleet's installation has a service of its own.
SERVICE: Final = "pico-agent"

_SYSTEM: Final = "S-1-5-18"
_ADMINISTRATORS: Final = "S-1-5-32-544"


def service_directory(service: str = SERVICE) -> Path:
    """Return the state directory of a service."""
    return Path(os.environ.get("PROGRAMDATA") or r"C:\ProgramData", "pico" if service == SERVICE else service)


def _sid_of(service: str) -> str:
    """Return the SID that Windows derives for the virtual account of a service."""
    digest = sha1(service.upper().encode("utf-16-le"), usedforsecurity=False).digest()
    return "S-1-5-80-{}-{}-{}-{}-{}".format(*struct.unpack("<5I", digest))


@contextmanager
def os_errors(path: object = None) -> Iterator[None]:
    """Translate the errors of pywin32 to :class:`OSError`."""
    try:
        yield
    except pywintypes.error as error:
        raise OSError(None, error.strerror, path and str(path), error.winerror) from None


def _own_sid() -> str:
    token = win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32security.TOKEN_QUERY)
    return str(
        win32security.ConvertSidToStringSid(win32security.GetTokenInformation(token, win32security.TokenUser)[0])
    )


def _attributes(path: Path, inheritance: str = "") -> Any:
    accounts = [_SYSTEM, _ADMINISTRATORS, _own_sid()]
    for above in (path.absolute(), *path.absolute().parents):
        service = SERVICE if above == service_directory() else above.name
        if service.startswith("pico-") and above == service_directory(service):
            accounts.append(_sid_of(service))
    # "P" keeps the entries of the parent directory out.
    text = "D:P" + "".join(f"(A;{inheritance};FA;;;{account})" for account in dict.fromkeys(accounts))
    attributes = win32security.SECURITY_ATTRIBUTES()
    attributes.bInheritHandle = False
    attributes.SECURITY_DESCRIPTOR = win32security.ConvertStringSecurityDescriptorToSecurityDescriptor(text, 1)
    return attributes


def create_private_file(path: Path) -> int:
    """Create a file that is private from the start, and return a descriptor for writing."""
    with os_errors(path):
        handle = win32file.CreateFile(
            str(path), win32file.GENERIC_WRITE, 0, _attributes(path), win32file.CREATE_NEW, 0, None
        )
    return msvcrt.open_osfhandle(handle.Detach(), os.O_WRONLY | os.O_NOINHERIT)


def create_private_directory(path: Path) -> None:
    """Create a directory in which all new files are private."""
    with os_errors(path):
        win32file.CreateDirectory(str(path), _attributes(path, "OICI"))


def has_trusted_owner(path: Path) -> bool:
    """Return whether a file belongs to this account, to the administrators or to the system."""
    with os_errors(path):
        found = win32security.GetFileSecurity(str(path), win32security.OWNER_SECURITY_INFORMATION)
        owner = win32security.ConvertSidToStringSid(found.GetSecurityDescriptorOwner())
        return owner in (_SYSTEM, _ADMINISTRATORS, _own_sid())


def let_service_read(path: Path, service: str = SERVICE) -> None:
    """Allow a service to read a file, or to list a directory and work in it."""
    kind = win32security.SE_FILE_OBJECT
    part = win32security.DACL_SECURITY_INFORMATION
    with os_errors(path):
        entries = win32security.GetNamedSecurityInfo(str(path), kind, part).GetSecurityDescriptorDacl()
        account = win32security.ConvertStringSidToSid(_sid_of(service))
        # Without a list, everyone has access.
        if entries is not None and all(entries.GetAce(index)[-1] != account for index in range(entries.GetAceCount())):
            rights = win32file.FILE_GENERIC_READ | 0x20  # FILE_TRAVERSE
            entries.AddAccessAllowedAceEx(win32security.ACL_REVISION, 0, rights, account)
            win32security.SetNamedSecurityInfo(str(path), kind, part, None, None, entries, None)
