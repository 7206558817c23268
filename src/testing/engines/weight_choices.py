"""Saves models whose formats all have different weights, and says which of them transformers loads.

weight_choices.py ROOT LAYOUTS: LAYOUTS is a JSON object of lists of formats. Prints a line when it has saved them
as ROOT/NAME. Then, for each directory on its input, it prints the format that it has loaded from there.
"""

import json
import sys
from pathlib import Path

import torch
import transformers as t
from safetensors.torch import save_file

config = t.LlamaConfig(vocab_size=8, hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=1)
shapes = {name: tensor.shape for name, tensor in t.LlamaForCausalLM(config).state_dict().items()}
layouts = json.loads(sys.argv[2])
formats = sorted({each for layout in layouts.values() for each in layout})


def save(directory, layout_format):
    """`FILE`, or `INDEX=SHARD,SHARD`. Each weight is the number of its format."""
    index, _, files = layout_format.rpartition("=")
    shards = files.split(",")
    weight_map = {name: shards[number % len(shards)] for number, name in enumerate(shapes)}
    for shard in shards:
        value = float(formats.index(layout_format))
        tensors = {name: torch.full(shapes[name], value) for name in shapes if weight_map[name] == shard}
        (directory / shard).parent.mkdir(exist_ok=True)
        (save_file if shard.endswith(".safetensors") else torch.save)(tensors, directory / shard)
    if index:
        (directory / index).write_text(json.dumps({"metadata": {}, "weight_map": weight_map}))


for name, layout in layouts.items():
    config.save_pretrained(Path(sys.argv[1], name))
    for each in layout:
        save(Path(sys.argv[1], name), each)
print("saved", flush=True)
for line in sys.stdin:
    try:
        weights = t.AutoModelForCausalLM.from_pretrained(line.strip()).parameters()
        print(" and ".join(formats[value] for value in {int(each.flatten()[0]) for each in weights}), flush=True)
    except (OSError, IndexError) as error:
        print(repr(error), flush=True)
