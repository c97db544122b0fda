#!/usr/bin/env bash
# Starts a node for development as docs/install.md says, and calls it from outside its container.
#
#     bash tools/try_image.sh IMAGE
#
# It needs Docker, curl, and the free ports 7101 and 7301.
set -euo pipefail
image=${1:?usage: try_image.sh IMAGE}

node=$(docker run --detach -p 127.0.0.1:7101:7101 -p 127.0.0.1:7301:7301 "$image" --dev --grpc 0.0.0.0:7101)
trap 'docker logs "$node"; docker rm --force --volumes "$node"' EXIT

# In the host's network, this second container reaches the node only through the published port.
docker run --rm --network host --entrypoint namestore-cli "$image" \
    --endpoints 127.0.0.1:7101 --timeout 60 register user:alice --owner me
curl --fail --silent --show-error http://127.0.0.1:7301/v1/names/user:alice
curl --fail --silent --show-error --output /dev/null http://127.0.0.1:7301/ # the console

docker stop "$node"
test "$(docker inspect --format '{{.State.ExitCode}}' "$node")" = 0
