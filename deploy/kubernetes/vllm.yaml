# An inference server that downloads its model by Hub name from the worker on its node.
apiVersion: v1
kind: Pod
metadata:
  name: vllm
spec:
  containers:
    - name: vllm
      image: docker.io/vllm/vllm-openai:latest
      # Without a revision, the engine can get files of two commits if `main` moves during its download.
      args: ["--model", "Qwen/Qwen3-32B", "--revision", "9216db5781bf21249d130ec9da846c4624c16137"]
      env:
        - name: NODE_IP
          valueFrom: { fieldRef: { fieldPath: status.hostIP } }
        - { name: HF_ENDPOINT, value: "http://$(NODE_IP):7083" }
        # A client that has listed the real Hub remembers Xet hashes, which the mirror does not serve.
        - { name: HF_HUB_DISABLE_XET, value: "1" }
      ports:
        - { name: http, containerPort: 8000 }
      readinessProbe:
        httpGet: { path: /health, port: http }
      resources:
        limits: { nvidia.com/gpu: "1" }
