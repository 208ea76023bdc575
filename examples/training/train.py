"""Trains a small network with DistributedDataParallel, and resumes from its checkpoint. It also runs under torchrun."""

import argparse
import os
from pathlib import Path

import torch
import torch.distributed as dist
from common import make_network, make_samples, report
from torch import nn

CHECKPOINT_EVERY = 100


def samples(step: int) -> tuple[torch.Tensor, torch.Tensor]:
    """The data depends only on the step and the rank, so a resumed run sees the same data."""
    return make_samples(256, seed=step * dist.get_world_size() + dist.get_rank())


def save(state: dict[str, object], path: Path) -> None:
    """A crash leaves the old checkpoint or the new one, never a part."""
    partial = path.with_suffix(".partial")
    with partial.open("wb") as file:
        torch.save(state, file)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)


def train(checkpoint: Path, steps: int) -> None:
    torch.manual_seed(0)
    network = make_network()
    optimizer = torch.optim.SGD(network.parameters(), lr=0.01, momentum=0.9)
    done = 0
    if checkpoint.exists():
        state = torch.load(checkpoint)
        network.load_state_dict(state["network"])
        optimizer.load_state_dict(state["optimizer"])
        done = state["step"]
    print(f"rank {dist.get_rank()} of {dist.get_world_size()} starts after step {done}")

    model = nn.parallel.DistributedDataParallel(network)
    for step in range(done + 1, steps + 1):
        inputs, targets = samples(step)
        loss = nn.functional.mse_loss(model(inputs), targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        if step % CHECKPOINT_EVERY == 0 and dist.get_rank() == 0:
            save({"network": network.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, checkpoint)
            print(f"step {step}: loss {loss.item():.4f}")
    if dist.get_rank() == 0:
        torch.save(network.state_dict(), "model.pt")
    report(network, dist.get_rank(), dist.get_world_size())
    dist.barrier()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checkpoint", type=Path, required=True, help="a file that all ranks can reach")
    parser.add_argument("--steps", type=int, default=3000)
    options = parser.parse_args()
    dist.init_process_group("gloo")
    train(options.checkpoint, options.steps)
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
