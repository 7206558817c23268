"""Saves with the real libraries into the directory HERE of a mount, and loads from THERE, the same one in another mount."""

import json
import os
import sys

import numpy
import safetensors.torch
import torch
from transformers import LlamaConfig, LlamaForCausalLM


def assert_same(found, expected):
    assert found.keys() == expected.keys()
    assert all(torch.equal(found[name], expected[name]) for name in expected)


def tensors():
    return {"large": torch.rand(600_000), "small": torch.rand(3), "untouched": torch.zeros(300_000)}


def torch_save(here, there):
    first, second = tensors(), tensors()
    torch.save(first, f"{here}/state.pt")
    mapped = torch.load(f"{here}/state.pt", mmap=True)
    torch.save(second, f"{here}/state.pt")
    assert_same(torch.load(f"{there}/state.pt"), second)
    assert_same(mapped, first)


def save_file(here, there):
    saved = tensors()
    safetensors.torch.save_file(saved, f"{here}/model.safetensors")
    assert os.listdir(there) == ["model.safetensors"]
    assert_same(safetensors.torch.load_file(f"{there}/model.safetensors"), saved)


def save_pretrained(here, there):
    sizes = dict(hidden_size=128, intermediate_size=256, num_hidden_layers=2, num_attention_heads=2, vocab_size=2000)
    model = LlamaForCausalLM(LlamaConfig(**sizes))
    model.save_pretrained(there, max_shard_size="1200KB")
    loaded = LlamaForCausalLM.from_pretrained(here)
    for each in [model, loaded]:
        each.model.norm.weight.data += 1
    loaded.save_pretrained(here, max_shard_size="1200KB")
    assert len([name for name in os.listdir(there) if name.endswith(".safetensors")]) > 1
    assert not [name for name in os.listdir(there) if name.startswith(".tmp")]
    assert_same(loaded.state_dict(), model.state_dict())
    assert_same(LlamaForCausalLM.from_pretrained(there).state_dict(), model.state_dict())


def seek_back(here, there):
    first, second = numpy.random.rand(300_000), numpy.arange(9)
    numpy.savez(f"{here}/arrays.npz", first=first, second=second)
    found = numpy.load(f"{there}/arrays.npz")
    assert (found["first"] == first).all() and (found["second"] == second).all()
    mapped = numpy.lib.format.open_memmap(f"{here}/mapped.npy", "w+", first.dtype, first.shape)
    mapped[:] = first
    mapped.flush()
    assert (numpy.load(f"{there}/mapped.npy") == first).all()


for line in sys.stdin:
    name, *directories = json.loads(line)
    globals()[name](*directories)
    print("saved", flush=True)
