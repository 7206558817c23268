"""
Data-parallel training under torchrun: `trainer.py HERE THERE STEPS [STALLED_STEP]`. The first half of the ranks uses
the directory HERE, and the second THERE, the same one in another mount. It resumes from the latest checkpoint, saves
one after each step, and keeps two. In the middle of saving STALLED_STEP, each rank prints its process id and waits.
"""

import os
import shutil
import signal
import sys
from pathlib import Path

import safetensors.torch
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from torch.utils.tensorboard import SummaryWriter

here, there, steps, *stalled = sys.argv[1:]
dist.init_process_group("gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
run = Path(here if rank < ranks // 2 else there)
# The rank that renames and removes what the others have written has a different mount than the one that writes the metadata.
is_rotator = rank == ranks - 1


def say(line):
    os.write(1, f"{line}\n".encode())


def initial_state():
    """The weights are replicated, and each rank has a momentum of its own."""
    return {"weights": torch.zeros(200_000), f"momentum-{rank}": torch.zeros(200_000)}


def train(state, step):
    weights, momentum = state.values()
    error = weights - torch.rand(weights.shape, generator=torch.Generator().manual_seed(step * ranks + rank))
    update = momentum.mul_(0.9).add_(error).clone()
    dist.all_reduce(update)
    weights -= 0.1 * update / ranks
    return error.square().mean()


def save(state, step):
    temporary = run / f"step-{step}.tmp"
    dcp.save(state, checkpoint_id=temporary)
    if str(step) in stalled:
        with open(temporary / f"model-{rank}.safetensors", "wb", buffering=0) as file:
            file.write(b"incomplete")
            say(f"stalled {os.getpid()}")
            signal.pause()
    safetensors.torch.save_file(state, temporary / f"model-{rank}.safetensors")
    dist.barrier()
    if is_rotator:
        (temporary / "_SUCCESS").touch()
        temporary.rename(run / f"step-{step}")
        (run / "latest.tmp").write_text(str(step))
        (run / "latest.tmp").replace(run / "latest")
        if step > 2:
            shutil.rmtree(run / f"step-{step - 2}")
    dist.barrier()


def load(step):
    state = initial_state()
    dcp.load(state, checkpoint_id=run / f"step-{step}")
    # This file was written through the other mount.
    other = safetensors.torch.load_file(run / f"step-{step}/model-{ranks - 1 - rank}.safetensors")
    assert torch.equal(other["weights"], state["weights"])
    return state


resumed = int((run / "latest").read_text()) if (run / "latest").exists() else 0
state = load(resumed) if resumed else initial_state()
dist.barrier()
with SummaryWriter(run / f"logs/rank-{rank}") as log:
    for step in range(resumed + 1, int(steps) + 1):
        loss = train(state, step)
        save(state, step)
        log.add_scalar("loss", loss, step)
        log.flush()
dist.barrier()

uninterrupted = initial_state()
for step in range(1, int(steps) + 1):
    train(uninterrupted, step)
assert all(torch.equal(tensor, uninterrupted[name]) for name, tensor in load(int(steps)).items())
events = EventAccumulator(str(run / f"logs/rank-{ranks - 1 - rank}")).Reload()
logged = [event.step for event in events.Scalars("loss")]
assert logged == list(range(1, int(steps) + 1)), logged
say(f"resumed from step {resumed}")
dist.destroy_process_group()
