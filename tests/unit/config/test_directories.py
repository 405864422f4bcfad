from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.directories import configuration_directory, state_directory

HOME = {"HOME": "/home/ada"}
WINDOWS = {"APPDATA": "/ada/Roaming", "LOCALAPPDATA": "/ada/Local"}

#: Where files are on Linux, and where earlier versions had them on macOS.
CONFIGURATION, STATE = "/home/ada/.config/pico", "/home/ada/.local/state/pico"
MACOS = "/home/ada/Library/Application Support/pico"

#: A system and its variables, which files exist, and the directories for configuration and state.
CASES = [
    ("linux", HOME, (), CONFIGURATION, STATE),
    ("linux", HOME, (f"{MACOS}/profiles.yaml", f"{MACOS}/access"), CONFIGURATION, STATE),
    ("linux", {**HOME, "XDG_CONFIG_HOME": "/c", "XDG_STATE_HOME": "/s"}, (), "/c/pico", "/s/pico"),
    ("linux", {**HOME, "XDG_CONFIG_HOME": "c", "XDG_STATE_HOME": ""}, (), CONFIGURATION, STATE),
    ("linux", {"HOME": "/root"}, (), "/root/.config/pico", "/var/lib/pico"),
    ("linux", {**HOME, "STATE_DIRECTORY": "/var/lib/a:/var/lib/b"}, (), CONFIGURATION, "/var/lib/a"),
    ("linux", {}, (), "", ""),
    ("darwin", HOME, (), MACOS, MACOS),
    ("darwin", HOME, (CONFIGURATION,), CONFIGURATION, MACOS),
    ("darwin", HOME, (STATE,), MACOS, STATE),
    # Another program may have a directory of this name, and the state is beside the configuration.
    ("darwin", HOME, (MACOS, f"{MACOS}/profiles.yaml", STATE), MACOS, STATE),
    # An earlier version runs again.
    ("darwin", HOME, (f"{MACOS}/profiles.yaml", f"{MACOS}/access", CONFIGURATION, STATE), MACOS, MACOS),
    ("darwin", {**HOME, "XDG_STATE_HOME": "/s"}, (STATE,), MACOS, "/s/pico"),
    ("darwin", {**HOME, "XDG_CONFIG_HOME": "/c"}, (CONFIGURATION,), "/c/pico", MACOS),
    ("darwin", {}, (), "", ""),
    ("win32", WINDOWS, (), "/ada/Roaming/pico", "/ada/Local/pico"),
    ("win32", {**WINDOWS, **HOME}, (CONFIGURATION, STATE), "/ada/Roaming/pico", "/ada/Local/pico"),
    ("win32", {**WINDOWS, "XDG_CONFIG_HOME": "/c", "XDG_STATE_HOME": "/s"}, (), "/c/pico", "/s/pico"),
    ("win32", {}, (), "", ""),
]


class DirectoryTests(SynchronousTestCase):
    def test_files_are_where_the_system_has_them(self) -> None:
        for platform, environment, files, configuration, state in CASES:
            with self.subTest(platform=platform, environment=environment, files=files):
                exists = files.__contains__
                self.assertEqual(configuration_directory(environment, exists, platform), configuration)
                self.assertEqual(state_directory(environment, exists, platform)[0], state)
