"""Runs at the start of each Python process of the engine tests, which spend most of their CPU time on imports."""

import gc
import multiprocessing
import sys
from importlib.machinery import PathFinder


class InspectInProcess:
    """vLLM imports itself again in a new process to inspect a model's class, so that CUDA stays uninitialized here."""

    @staticmethod
    def find_spec(name, path, _target=None):
        if name != "vllm.model_executor.models.registry":
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_and_patch(module):
            execute(module)
            module._run_in_subprocess = lambda function: function()

        spec.loader.exec_module = execute_and_patch
        return spec


sys.meta_path.insert(0, InspectInProcess)
# On a CPU vLLM spawns its engine process, which imports it a third time. A fork is safe without OpenMP threads.
multiprocessing.context._concrete_contexts["spawn"] = multiprocessing.get_context("fork")
# Imports create millions of objects that stay, and each full collection visits all of them.
gc.set_threshold(500_000)
# Bytecode is off until here, so that none is written beside this file. The installed packages come without it.
sys.dont_write_bytecode = False
