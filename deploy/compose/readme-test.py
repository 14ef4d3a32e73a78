"""Runs the README's transcript on the running compose cluster, as node/tests/readme.rs does on
`shoal dev`.
"""

import os
import pathlib
import re
import subprocess

HERE = pathlib.Path(__file__).resolve().parent
os.environ["PATH"] = f"{HERE}:{os.environ['PATH']}"


def notes_first(text):
    """Docker does not keep the order between standard output and standard error."""
    return "\n".join(sorted(text.splitlines(), key=lambda line: not line.startswith("note: ")))


steps = re.findall(
    r"^\$ (shoal .*)\n((?:[^$`].*\n)*)", (HERE / "../../README.md").read_text(), re.MULTILINE
)
assert steps, "the README has no transcript"
for command, shown in steps:
    done = subprocess.run(
        command, shell=True, input="", capture_output=True, text=True, check=False
    )
    printed, pattern = (
        done.stderr + done.stdout,
        ".*".join(map(re.escape, notes_first(shown).split("..."))),
    )
    assert re.fullmatch(pattern, notes_first(printed)), (
        f"$ {command}\n{printed}but the README shows:\n{shown}"
    )
    assert (done.returncode != 0) == ("error[" in shown), (
        f"$ {command}\nexit code {done.returncode}"
    )
