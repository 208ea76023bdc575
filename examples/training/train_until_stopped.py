"""Trains with loader workers, saves a checkpoint at SIGTERM or SIGUSR1, and resumes from it."""

import argparse
import signal
from pathlib import Path

import torch
import torch.distributed as dist
from common import make_network, report
from torch import nn
from torch.utils.data import DataLoader
from train import samples, save


def train(checkpoint: Path, steps: int) -> None:
    received = [0]
    for number in (signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, lambda number, _: received.append(number))

    torch.manual_seed(0)
    network = make_network()
    optimizer = torch.optim.SGD(network.parameters(), lr=0.01, momentum=0.9)
    done = 0
    if checkpoint.exists():
        state = torch.load(checkpoint)
        network.load_state_dict(state["network"])
        optimizer.load_state_dict(state["optimizer"])
        done = state["step"]

    model = nn.parallel.DistributedDataParallel(network)
    remaining = range(done + 1, steps + 1)
    loader = DataLoader(remaining, batch_size=None, collate_fn=samples, num_workers=1, multiprocessing_context="fork")
    for step, (inputs, targets) in enumerate(loader, done + 1):
        optimizer.zero_grad()
        nn.functional.mse_loss(model(inputs), targets).backward()
        optimizer.step()
        if step == done + 1:
            print(f"rank {dist.get_rank()} has trained step {step}")
        # The signal reaches the ranks at different times, and all must stop after the same step.
        stop = torch.tensor(received[-1])
        dist.all_reduce(stop, dist.ReduceOp.MAX)
        if stop:
            if dist.get_rank() == 0:
                save({"network": network.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, checkpoint)
                print(f"saved step {step} at {signal.Signals(stop.item()).name}")
            return
    report(network, dist.get_rank(), dist.get_world_size())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checkpoint", type=Path, required=True, help="a file that all ranks can reach")
    parser.add_argument("--steps", type=int, default=500)
    options = parser.parse_args()
    dist.init_process_group("gloo")
    train(options.checkpoint, options.steps)
    # The end of one rank would stop the others, and rank 0 may still be saving.
    dist.barrier()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
