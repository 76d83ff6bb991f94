"""The blocking client's streams."""

import _thread
import threading

import pytest

from raftkv.client._io.multiplexer import Stream


@pytest.mark.slow
def test_a_signal_that_does_not_interrupt_the_wait_for_a_message_is_handled():
    stream = Stream(None, b"/etcdserverpb.Watch/Watch", ())

    def receive():
        threading.Timer(0.1, _thread.interrupt_main).start()
        stream.receive()

    with pytest.raises(KeyboardInterrupt):
        receive()
