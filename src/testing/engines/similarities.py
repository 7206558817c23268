"""Prints the cosine similarity of each pair of sentences as JSON: similarities.py MODEL SENTENCE..."""

import itertools
import json
import sys

import torch
from transformers import AutoModel, AutoTokenizer

name, *sentences = sys.argv[1:]
tokenizer = AutoTokenizer.from_pretrained(name)
model = AutoModel.from_pretrained(name)
with torch.no_grad():
    # Alone, a sentence has no padding, so its embedding is the plain mean over its tokens.
    embeddings = [model(**tokenizer(each, return_tensors="pt")).last_hidden_state.mean(dim=1) for each in sentences]
print(json.dumps([torch.cosine_similarity(a, b).item() for a, b in itertools.combinations(embeddings, 2)]))
