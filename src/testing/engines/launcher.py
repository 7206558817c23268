"""torchrun, with the libraries of `trainer.py` imported first, so that forked ranks need not import them."""

import safetensors.torch
import tensorboard.backend.event_processing.event_accumulator
import torch.distributed.checkpoint
import torch.utils.tensorboard
from torch.distributed.run import main

main()
