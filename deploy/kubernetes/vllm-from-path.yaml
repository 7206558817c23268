# An inference server that reads its model from the node's disk. It waits until the model is READY there. Load it with:
# kubectl exec daemonset/headpond-worker -- headpond load hf://Qwen/Qwen3-32B --to all
# Its hostPath volume needs Pod Security `privileged`, and shows every model of the node, whatever the pod's grants.
apiVersion: v1
kind: Pod
metadata:
  name: vllm-from-path
spec:
  containers:
    - name: vllm
      image: docker.io/vllm/vllm-openai:latest
      command: ["sh", "-c"]
      args:
        - |
          until [ -e /models/Qwen/Qwen3-32B ]; do sleep 1; done
          exec vllm serve "$(readlink -f /models/Qwen/Qwen3-32B)" --served-model-name Qwen/Qwen3-32B
      ports:
        - { name: http, containerPort: 8000 }
      readinessProbe:
        httpGet: { path: /health, port: http }
      resources:
        limits: { nvidia.com/gpu: "1" }
      volumeMounts:
        - { name: models, mountPath: /models, readOnly: true }
  volumes:
    - name: models
      hostPath: { path: /mnt/nvme0/headpond/files, type: Directory }
