"""Checks that namestore installs beside common packages, as they are now and were a year ago.

usage: pip install uv && python tools/conflicts.py [PACKAGE …]

Checks the newest version of each package, and the newest one of a year ago. A conflict is a version
that can be installed, but not together with namestore. Downloads metadata only.
"""

import subprocess
import sys
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent / "pyproject.toml"
PACKAGES = (
    *("apache-airflow", "apache-beam", "boto3", "celery", "dask", "django", "fastapi", "flask"),
    *("google-cloud-aiplatform", "google-cloud-bigquery", "google-cloud-firestore"),
    *("google-cloud-pubsub", "google-cloud-storage", "gradio", "grpcio-status", "grpcio-tools"),
    *("httpx", "jupyterlab", "kubernetes", "langchain", "litellm", "mlflow", "onnx"),
    *("opentelemetry-exporter-otlp", "prefect", "pymilvus", "qdrant-client", "ray", "sentry-sdk"),
    *("sqlalchemy", "streamlit", "temporalio", "tensorboard", "tensorflow", "transformers"),
    "wandb",
)


def resolve(*requirements: str, options: tuple[str, ...] = ()) -> tuple[str, str]:
    """Returns compatible versions, one per line, or an empty string and the reason."""
    command = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--no-header"]
    command += ["--no-annotate", "--python-version", "3.14", *options]
    sources = [each for each in requirements if each.endswith(".toml")]
    text = "\n".join(each for each in requirements if each not in sources)
    result = subprocess.run(
        [*command, *sources, "-"], input=text, capture_output=True, text=True, check=False
    )
    return result.stdout, result.stderr


def main(packages: Sequence[str]) -> int:
    """Returns the number of conflicts."""
    a_year_ago = (datetime.now(UTC) - timedelta(days=365)).date().isoformat()
    conflicts = 0
    for package in packages or PACKAGES:
        for when, options in (("now", ()), (a_year_ago, ("--exclude-newer", a_year_ago))):
            found, why = resolve(package, options=("--no-deps", *options))
            pin = found.strip()
            if not pin:
                print(f"?         {when:10}  {package}: {why.strip()[:200]}")
            elif resolve(pin, str(PROJECT))[0]:
                print(f"fits      {when:10}  {pin}")
            elif not resolve(pin)[0]:
                print(f"unusable  {when:10}  {pin}, also without namestore")
            else:
                conflicts += 1
                print(f"CONFLICT  {when:10}  {pin}\n{resolve(pin, str(PROJECT))[1]}")
    return conflicts


if __name__ == "__main__":
    sys.exit(min(main(sys.argv[1:]), 100))
