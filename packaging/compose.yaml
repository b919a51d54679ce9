# A cluster of three nodes on one machine:
#   export KVORUM_REQUIREPASS=$(openssl rand -hex 32) KVORUM_CLUSTER_SECRET=$(openssl rand -hex 32)
#   docker compose -f packaging/compose.yaml up
# Redis clients connect to any of the ports 6371 to 6373, HTTP clients to 8371 to 8373.

name: kvorum

x-node: &node
  build:
    context: ..
    dockerfile: packaging/Dockerfile
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 2m
  environment: &environment
    KVORUM_PEERS: n1=n1:7379,n2=n2:7379,n3=n3:7379
    KVORUM_PEER: 0.0.0.0:7379
    KVORUM_CLUSTER_SECRET: ${KVORUM_CLUSTER_SECRET:?the secret that the nodes share}
    KVORUM_REQUIREPASS: ${KVORUM_REQUIREPASS:?the password for clients}

services:
  n1:
    <<: *node
    environment: { <<: *environment, KVORUM_NAME: n1, KVORUM_ADVERTISE: n1 }
    ports: ["6371:6379", "8371:8379"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    environment: { <<: *environment, KVORUM_NAME: n2, KVORUM_ADVERTISE: n2 }
    ports: ["6372:6379", "8372:8379"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    environment: { <<: *environment, KVORUM_NAME: n3, KVORUM_ADVERTISE: n3 }
    ports: ["6373:6379", "8373:8379"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:
