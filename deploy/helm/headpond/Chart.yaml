apiVersion: v2
name: headpond
description: A distributed cache for AI model weights on GPU nodes
type: application
version: 0.14.0
appVersion: 0.14.0
kubeVersion: ">=1.29.0-0"
keywords: [ai, cache, gpu, hugging-face, vllm]
