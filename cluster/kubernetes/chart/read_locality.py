"""Writes the option --locality for the host of this pod, from the labels of its Node object."""

import json
import os
import ssl
from pathlib import Path
from urllib.request import Request, urlopen

ACCOUNT = Path("/account")
host = os.environ["KUBERNETES_SERVICE_HOST"]
address = f"{f'[{host}]' if ':' in host else host}:{os.environ['KUBERNETES_SERVICE_PORT']}"
request = Request(f"https://{address}/api/v1/nodes/{os.environ['NODE_NAME']}")
request.add_header("Authorization", f"Bearer {(ACCOUNT / 'token').read_text()}")
with urlopen(request, timeout=10, context=ssl.create_default_context(cafile=ACCOUNT / "ca.crt")) as answer:
    labels = json.load(answer)["metadata"].get("labels", {})
tiers = {tier: labels.get(f"topology.kubernetes.io/{tier}") for tier in ("region", "zone")}
locality = ",".join(f"{tier}={value}" for tier, value in tiers.items() if value)
Path("/tmp/locality").write_text(locality and f"--locality={locality}")
