# An inference server with shared compile caches. The first pod compiles and saves them; later pods restore them.
# Needs a mount at /artifacts (docs/guides/fast-starts.md). Keep MODEL in step with the engine's arguments,
# and SET with its version, GPU and layout.
apiVersion: v1
kind: Pod
metadata:
  name: vllm-with-artifacts
spec:
  initContainers:
    - name: restore
      image: headpond:0.14.0
      # A failed restore must not stop the engine from starting.
      command: ["sh", "-c"]
      args: ["headpond artifacts restore $MODEL /cache/engine $SET || true"]
      env: &env # Replace `default` with the namespace of the masters.
        - name: HEADPOND_MASTERS
          value: headpond-master-0.headpond-masters.default.svc:7070,headpond-master-1.headpond-masters.default.svc:7070,headpond-master-2.headpond-masters.default.svc:7070
        - { name: MODEL, value: "hf://Qwen/Qwen3-32B@9216db5781bf21249d130ec9da846c4624c16137" }
        - { name: SET, value: "--engine vllm-0.12 --gpu H100 --layout tp1" }
      volumeMounts: &cache
        - { name: cache, mountPath: /cache }
    - name: save
      image: headpond:0.14.0
      restartPolicy: Always
      command: ["sh", "-c"]
      args:
        - >-
          headpond artifacts save $MODEL /cache/engine $SET
          --ready http://127.0.0.1:8000/health;
          exec sleep infinity
      env: *env
      volumeMounts: *cache
  containers:
    - name: vllm
      image: docker.io/vllm/vllm-openai:v0.12.0
      args: ["--model", "Qwen/Qwen3-32B", "--revision", "9216db5781bf21249d130ec9da846c4624c16137"]
      env:
        - name: NODE_IP
          valueFrom: { fieldRef: { fieldPath: status.hostIP } }
        - { name: HF_ENDPOINT, value: "http://$(NODE_IP):7083" }
        - { name: HF_HUB_DISABLE_XET, value: "1" }
        # From the output of `headpond artifacts env /cache/engine`.
        - { name: VLLM_CACHE_ROOT, value: /cache/engine/vllm }
        - { name: TORCHINDUCTOR_CACHE_DIR, value: /cache/engine/inductor }
        - { name: TRITON_CACHE_DIR, value: /cache/engine/triton }
        - { name: FLASHINFER_WORKSPACE_BASE, value: /cache/engine/flashinfer }
        - { name: DG_JIT_CACHE_DIR, value: /cache/engine/deep_gemm }
        - { name: CUDA_CACHE_PATH, value: /cache/engine/cuda }
      ports:
        - { name: http, containerPort: 8000 }
      readinessProbe:
        httpGet: { path: /health, port: http }
      resources:
        limits: { nvidia.com/gpu: "1" }
      volumeMounts: *cache
  volumes:
    - name: cache
      emptyDir: {}
