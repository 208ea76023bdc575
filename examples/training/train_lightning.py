"""Trains with Lightning. The numbers of nodes and devices come from PL_TRAINER_NUM_NODES and PL_TRAINER_DEVICES."""

import lightning
import torch
from common import make_dataset, make_network, report
from torch.utils.data import DataLoader


class Model(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.network = make_network()

    def training_step(self, batch: list[torch.Tensor]) -> torch.Tensor:
        inputs, targets = batch
        return torch.nn.functional.mse_loss(self.network(inputs), targets)

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.SGD(self.parameters(), lr=0.01, momentum=0.9)


def main() -> None:
    model = Model()
    trainer = lightning.Trainer(max_epochs=3, logger=False, enable_progress_bar=False)
    trainer.fit(model, DataLoader(make_dataset(), batch_size=32))
    report(model.network, trainer.global_rank, trainer.world_size)


if __name__ == "__main__":
    main()
