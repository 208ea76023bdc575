"""The network and the data of the examples."""

import hashlib

import torch
from torch import nn
from torch.utils.data import TensorDataset


def make_network() -> nn.Module:
    return nn.Sequential(nn.Linear(8, 128), nn.Tanh(), nn.Linear(128, 1))


def make_samples(count: int, seed: int) -> tuple[torch.Tensor, torch.Tensor]:
    inputs = torch.randn(count, 8, generator=torch.Generator().manual_seed(seed))
    return inputs, inputs.sin().sum(dim=1, keepdim=True)


def make_dataset() -> TensorDataset:
    return TensorDataset(*make_samples(2048, seed=0))


@torch.no_grad()
def report(network: nn.Module, rank: int, world_size: int) -> None:
    """Ranks that have trained together print the same digest."""
    inputs, targets = make_samples(1024, seed=2**31)
    loss = nn.functional.mse_loss(network.cpu()(inputs), targets)
    digest = hashlib.sha256(nn.utils.parameters_to_vector(network.parameters()).numpy().tobytes()).hexdigest()
    print(f"rank {rank} of {world_size} ends with loss {loss:.4f} and weights {digest[:16]}")
