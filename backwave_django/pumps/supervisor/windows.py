"""Starts the worker of ``--reload`` on Windows, which has neither ``pass_fds`` nor process groups.

A socket can be shared only with a process whose ID is known. But the process that we start may be
a launcher, such as a virtual environment's ``python.exe``. So the worker inherits a pipe, sends its
ID through it, and gets its socket in return.
"""

import ctypes
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from ctypes.wintypes import HANDLE
from multiprocessing import connection
from typing import Final

from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.pump")

_PROCESS_SET_QUOTA_AND_TERMINATE: Final = 0x0101

if sys.platform == "win32":
    _kernel32: Final = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel32.CreateJobObjectW.restype = _kernel32.OpenProcess.restype = HANDLE

    class WindowsProcess(subprocess.Popen[bytes]):
        """A worker that shares this console. The pipe's handle is appended to ``command``.

        A Windows *job object* collects all programs that the worker starts, even detached ones.
        So a reload ends them all. If a program must outlive the worker, don't use ``--reload``.
        """

        def __init__(self, command: Sequence[str], child_socket: socket.socket) -> None:
            self._pipe, child_pipe = connection.Pipe()
            with child_pipe:
                os.set_handle_inheritable(child_pipe.fileno(), True)  # noqa: FBT003 - the standard library's
                super().__init__([*command, str(child_pipe.fileno())], close_fds=False)
            # Without a copy, the worker's exit would reset the socket, and lose its last reports.
            self._child_socket = child_socket.dup()
            self._job_object = HANDLE(_kernel32.CreateJobObjectW(None, None))
            threading.Thread(target=self._share_socket, name="backwave-socket", daemon=True).start()

        def _share_socket(self) -> None:
            with self._pipe, suppress(EOFError, OSError):  # The worker could not load the project.
                self.pid = int(self._pipe.recv_bytes())
                self._add_to_job_object()
                self._pipe.send_bytes(self._child_socket.share(self.pid))

        def _add_to_job_object(self) -> None:
            process = HANDLE(_kernel32.OpenProcess(_PROCESS_SET_QUOTA_AND_TERMINATE, 0, self.pid))
            if not _kernel32.AssignProcessToJobObject(self._job_object, process):
                reason = ctypes.FormatError(ctypes.get_last_error())
                logger.warning("programs that jobs start will outlive a reload: %s", reason)
            _kernel32.CloseHandle(process)

        def close(self) -> None:
            """End the programs that the worker has left running. Call this after its exit."""
            _kernel32.TerminateJobObject(self._job_object, 1)
            _kernel32.CloseHandle(self._job_object)
            self._child_socket.close()

    def receive_socket(pipe_handle: int) -> socket.socket:
        """Return the worker's end of the connection to its parent."""
        with connection.PipeConnection(pipe_handle) as pipe:
            pipe.send_bytes(b"%d" % os.getpid())
            return socket.fromshare(pipe.recv_bytes())
