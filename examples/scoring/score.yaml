name: score
replicas: 2
dir: .
command: [python3, score.py]
env: {THRESHOLD: "0.9"}
cpus: 1
mem: 256M
port: auto                # the process finds it in PORT
health: {http: /health}
