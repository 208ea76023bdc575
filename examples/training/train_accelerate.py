"""Trains with Accelerate."""

import torch
from accelerate import Accelerator
from common import make_dataset, make_network, report
from torch.utils.data import DataLoader


def main() -> None:
    accelerator = Accelerator()
    network = make_network()
    optimizer = torch.optim.SGD(network.parameters(), lr=0.01, momentum=0.9)
    model, optimizer, loader = accelerator.prepare(network, optimizer, DataLoader(make_dataset(), batch_size=32))
    for _ in range(3):
        for inputs, targets in loader:
            optimizer.zero_grad()
            accelerator.backward(torch.nn.functional.mse_loss(model(inputs), targets))
            optimizer.step()
    report(network, accelerator.process_index, accelerator.num_processes)
    accelerator.wait_for_everyone()
    accelerator.end_training()


if __name__ == "__main__":
    main()
