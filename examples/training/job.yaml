name: training
tasks: 2
gang: true
retries: 3
profile: {cpu_cores: 1, task_heap_memory: 1GiB}
files: [train.py, common.py]
launch:
  launcher: python
  args: [train.py, --checkpoint, /mnt/shared/training.pt]
