"""A disk that can stall. A seccomp filter makes each fsync and fdatasync of a program wait for this process."""

import concurrent.futures
import contextlib
import ctypes
import fcntl
import os
import platform
import struct
import threading
from collections.abc import Callable

# The numbers of seccomp, fsync and fdatasync.
SYSCALLS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
# From linux/filter.h and linux/seccomp.h; see seccomp_unotify(2).
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, NOTIFY = 0x7FFF0000, 0x7FC00000
SET_MODE_FILTER, NEW_LISTENER, CONTINUE = 1, 8, 1
RECEIVE, SEND, NOTIFICATION_BYTES = 0xC0502100, 0xC0182101, 80


def install_filter() -> int:
    """Applies to the calling thread and the programs that it starts. Returns the descriptor for notifications."""
    seccomp, fsync, fdatasync = SYSCALLS[platform.machine()]
    steps = [(LOAD, 0, 0, 0), (JUMP_IF_EQUAL, 2, 0, fsync), (JUMP_IF_EQUAL, 1, 0, fdatasync),
             (RETURN, 0, 0, ALLOW), (RETURN, 0, 0, NOTIFY)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    listener = ctypes.CDLL(None, use_errno=True).syscall(seccomp, SET_MODE_FILTER, NEW_LISTENER, program)
    if listener < 0:
        raise OSError(f"cannot install a seccomp filter: {os.strerror(ctypes.get_errno())}")
    return listener


class Disk:
    def __init__(self) -> None:
        self.filtered_thread = concurrent.futures.ThreadPoolExecutor(1)
        self.listener = self.filtered_thread.submit(install_filter).result()
        self.works = threading.Event()
        self.works.set()
        # Whether a call is waiting for the end of a stall.
        self.is_blocking = False
        threading.Thread(target=self.serve, daemon=True).start()

    def attach(self, start: Callable[[], None]) -> None:
        """The programs that `start` spawns use this disk."""
        self.filtered_thread.submit(start).result()

    def stall(self) -> None:
        self.works.clear()

    def resume(self) -> None:
        self.works.set()

    def serve(self) -> None:
        while True:
            # The caller may have exited meanwhile.
            with contextlib.suppress(FileNotFoundError, InterruptedError):
                notification = bytearray(NOTIFICATION_BYTES)
                fcntl.ioctl(self.listener, RECEIVE, notification)
                self.is_blocking = not self.works.is_set()
                self.works.wait()
                self.is_blocking = False
                fcntl.ioctl(self.listener, SEND, notification[:8] + struct.pack("qiI", 0, 0, CONTINUE))
