"""Installs the SDKs as a user would, and builds programs that use them."""

import os
import subprocess
import sys
from functools import cached_property
from pathlib import Path

from harness.cluster import BIN_DIR, ROOT

TARGET_DIR = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
CLIENTS = ROOT / "clients"

CARGO_MANIFEST = f"""
package = {{ name = "example", edition = "2024" }}
bin = [{{ name = "example", path = "example.rs" }}]
[dependencies]
altair-client = {{ path = "{ROOT}/client" }}
tokio = {{ version = "1", features = ["macros", "rt-multi-thread"] }}
"""
JAVA_PROGRAM = """
import java.time.*;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.*;
class Example { public static void main(String[] arguments) { %s } }
"""


class Installation:
    """An application directory outside the checkout."""

    def __init__(self, directory: Path) -> None:
        """Use an empty directory. Each SDK is installed when it is first needed."""
        self.directory = directory

    def run(self, *command: str | Path) -> None:
        """Run a build tool."""
        subprocess.run(command, cwd=self.directory, check=True)

    def write(self, name: str, text: str) -> str:
        """Write a file and return its path."""
        (self.directory / name).write_text(text)
        return str(self.directory / name)

    @cached_property
    def python(self) -> str:
        """The interpreter of a virtual environment that has only the Python SDK and its dependencies."""
        python = str(self.directory / "venv/bin/python")
        self.run(sys.executable, "-m", "venv", "--without-pip", "venv")
        options = ["--quiet", "--disable-pip-version-check", "--no-compile"]
        self.run(sys.executable, "-m", "pip", "--python", python, "install", *options, CLIENTS / "python")
        return python

    def driver(self, language: str) -> list[str]:
        """Return the command of a language's driver."""
        match language:
            case "rust":
                return [str(BIN_DIR / "conformance-driver")]
            case "python":
                return [self.python, str(CLIENTS / "python/tests/conformance_driver.py")]
            case "asyncio":
                return ["env", "DRIVER_ASYNC=1", *self.driver("python")]
            case "js":
                return ["node", str(CLIENTS / "javascript/test/conformance-driver.js")]
            case "go":
                binary = str(self.directory / "go-driver")
                self.run(
                    "go",
                    "build",
                    "-C",
                    CLIENTS / "go",
                    "-buildvcs=false",
                    "-o",
                    binary,
                    "./internal/conformancedriver",
                )
                return [binary]
        raise ValueError(f"there is no driver for {language}")

    def program(self, language: str, source: str) -> list[str]:
        """Build a program and return its command."""
        match language:
            case "python":
                return [self.python, self.write("example.py", source)]
            case "js":
                if not (self.directory / "node_modules").exists():
                    self.write("package.json", "{}")
                    # `--install-links` copies the published files instead of linking to the checkout.
                    self.run(
                        "npm", "install", "--install-links", "--silent", "--no-audit", CLIENTS / "javascript"
                    )
                return ["node", self.write("example.mjs", source)]
            case "go":
                self.write("go.mod", f"module example\nreplace altair/clients/go => {CLIENTS}/go\n")
                self.write("go.sum", (CLIENTS / "go/go.sum").read_text())
                self.run("go", "build", "-mod=mod", "-o", "example", self.write("example.go", source))
                return [str(self.directory / "example")]
            case "rust":
                self.write("Cargo.toml", CARGO_MANIFEST)
                self.write("example.rs", source)
                self.run("cargo", "build", "--quiet", "--target-dir", TARGET_DIR / "sdk-examples")
                return [str(TARGET_DIR / "sdk-examples/debug/example")]
            case "java":
                self.run(ROOT / "cluster-test/kafka/install", TARGET_DIR / "kafka", "java")
                libraries = f"{TARGET_DIR}/kafka/java/4/libraries/*"
                return ["java", "-cp", libraries, self.write("Example.java", JAVA_PROGRAM % source)]
        raise ValueError(f"there are no examples in {language}")
