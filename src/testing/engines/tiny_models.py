"""tiny_models.py DIRECTORY: saves tiny random models as KIND-STEP. The step `nan` has diverged."""

import json
import sys
from pathlib import Path

import torch
import transformers as t
from safetensors.torch import save_file
from tokenizers import Tokenizer, models, pre_tokenizers

root = Path(sys.argv[1])
words = Tokenizer(models.WordLevel({f"t{number}": number for number in range(256)}, unk_token="t0"))
words.pre_tokenizer = pre_tokenizers.Whitespace()
tokenizer = t.PreTrainedTokenizerFast(tokenizer_object=words, eos_token="t2", pad_token="t0")
sizes = dict(vocab_size=256, hidden_size=128, intermediate_size=128, num_hidden_layers=2, max_position_embeddings=512)
heads = dict(num_attention_heads=2, num_key_value_heads=2, head_dim=64)
common = dict(**sizes, **heads, tie_word_embeddings=False, initializer_range=0.1, eos_token_id=2, pad_token_id=0)
linear = dict(linear_num_key_heads=2, linear_num_value_heads=2, linear_key_head_dim=128, linear_value_head_dim=128)
# Otherwise vLLM enlarges its blocks to fit the linear state, and an answer needs only one.
wide = dict(num_attention_heads=4, num_key_value_heads=4, head_dim=128, mamba_ssm_dtype="float32")
kinds = {
    "dense": lambda: t.LlamaForCausalLM(t.LlamaConfig(**common)),
    "qwen3": lambda: t.Qwen3ForCausalLM(t.Qwen3Config(**common)),
    "gpt-oss": lambda: t.GptOssForCausalLM(t.GptOssConfig(**common, num_local_experts=4, num_experts_per_tok=2)),
    "experts": lambda: t.Qwen3MoeForCausalLM(
        t.Qwen3MoeConfig(**common, num_experts=4, num_experts_per_tok=2, moe_intermediate_size=128)
    ),
    "hybrid": lambda: t.Qwen3_5ForCausalLM(
        t.Qwen3_5TextConfig(**common | wide, **linear, layer_types=["linear_attention", "full_attention"])
    ),
    "embedding": lambda: t.BertModel(t.BertConfig(**sizes, num_attention_heads=2, initializer_range=0.1)),
    "reward": lambda: t.BertForSequenceClassification(
        t.BertConfig(**sizes, num_attention_heads=2, initializer_range=0.1, num_labels=1)
    ),
}

for kind, make in kinds.items():
    for step in ("1", "2", "nan"):
        torch.manual_seed(1)
        model = make()
        for name, values in model.named_parameters():
            # On a CPU, new embeddings of a model without an output layer need a restart.
            if step != "1" and "embeddings" not in name:
                values.data += torch.randn_like(values) * (0.1 if step == "2" else float("nan"))
        for part in (model, tokenizer):
            part.save_pretrained(root / f"{kind}-{step}")

for step, rank in {"1": 8, "2": 4, "large": 32}.items():
    directory = root / f"adapter-{step}"
    directory.mkdir()
    name = "base_model.model.model.layers.0.self_attn.v_proj"
    tensors = {f"{name}.lora_A.weight": torch.randn(rank, 128) / 8, f"{name}.lora_B.weight": torch.randn(128, rank) / 8}
    save_file(tensors, directory / "adapter_model.safetensors")
    config = {"peft_type": "LORA", "r": rank, "lora_alpha": rank, "target_modules": ["v_proj"]}
    (directory / "adapter_config.json").write_text(json.dumps(config))
