"""Loads a model of tensor-bucket.ts onto the GPU, or into memory if there is none, and checks every byte.

    gpu-load.py mmap|streamer|streamer-host PATTERN_FILE MODEL_BYTES

`mmap` reads as vLLM does by default. `streamer` is the Run:ai Model Streamer with its buffers on the device, and
`streamer-host` the same with its buffers in host memory.

It prints the device's name when it has started, and reads a directory or an s3:// URL from its input. It prints a
second line when the weights are on the device, and then fails if they are wrong.
"""

import os
import sys
from pathlib import Path

import runai_model_streamer_s3  # noqa: F401 (the streamer would import it on the clock)
import torch
from runai_model_streamer import SafetensorsStreamer, list_safetensors
from safetensors import safe_open

loader, pattern_file, model_bytes = sys.argv[1:]
has_gpu = torch.cuda.is_available()
device = "cuda:0" if has_gpu else "cpu"


def read_mapped(files):
    for file in files:
        with safe_open(file, "pt") as shard:
            for name in shard.keys():
                yield name, shard.get_tensor(name)


def read_streamed(files):
    with SafetensorsStreamer() as streamer:
        streamer.stream_files(files, device="cpu" if loader == "streamer-host" else device, owned=False)
        yield from streamer.get_tensors()


def check(weights):
    if sum(tensor.nbytes for tensor in weights.values()) != int(model_bytes):
        sys.exit(f"only {len(weights)} tensors have arrived")
    pattern = torch.frombuffer(bytearray(Path(pattern_file).read_bytes()), dtype=torch.uint8).to(device)
    repeated = pattern.repeat(2 + max(tensor.nbytes for tensor in weights.values()) // len(pattern))
    for name, tensor in weights.items():
        expected = repeated[int(name) % len(pattern) :][: tensor.nbytes]
        if not torch.equal(tensor.view(torch.uint8), expected):
            sys.exit(f"tensor {name} has wrong bytes")


# An engine has allocated its parameters before it reads them. PyTorch keeps this memory for the tensors.
torch.empty(int(model_bytes), dtype=torch.uint8, device=device)
print(torch.cuda.get_device_name() if has_gpu else "no GPU", flush=True)

read = read_mapped if loader == "mmap" else read_streamed
loaded = {name: tensor.to(device, copy=True) for name, tensor in read(list_safetensors(input()))}
if has_gpu:
    torch.cuda.synchronize()
print("loaded", flush=True)

check(loaded)
# PyTorch takes a second to shut down.
os._exit(0)
