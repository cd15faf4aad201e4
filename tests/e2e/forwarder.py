#!/usr/bin/env python3
"""Forwards TCP from a port of this host to another: a network that a test can cut.

Stopped by SIGSTOP it is a network that loses everything and says nothing; after SIGCONT what the
kernel kept goes on, as after a partition.

forwarder.py PORT TARGET_PORT [ADDRESS [TARGET_ADDRESS]]      both addresses default to 127.0.0.1

FORWARDER_DELAYS names a symbolic link. Its target, such as "0 2.5", is the delay of requests and of replies in seconds.
"""

import asyncio
import os
import sys
import time

DELAYS = os.environ.get("FORWARDER_DELAYS")


async def pump(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    finally:
        writer.close()


class DelayedReader:
    def __init__(self, reader, direction):
        self.direction, self.queue = direction, asyncio.Queue()
        self.task = asyncio.create_task(self.receive(reader))

    async def receive(self, reader):
        try:
            while data := await reader.read(65536):
                self.queue.put_nowait((time.monotonic(), data))
        except OSError:
            pass
        self.queue.put_nowait((time.monotonic(), b""))

    async def read(self, _):
        received, data = await self.queue.get()
        while (left := received + float(os.readlink(DELAYS).split()[self.direction]) - time.monotonic()) > 0:
            await asyncio.sleep(min(left, 0.1))
        return data


async def serve(port, target, address="127.0.0.1", target_address="127.0.0.1"):
    async def accept(reader, writer):
        try:
            there_reader, there_writer = await asyncio.open_connection(target_address, target)
        except OSError:
            writer.close()
            return
        if DELAYS:
            reader, there_reader = DelayedReader(reader, 0), DelayedReader(there_reader, 1)
        await asyncio.gather(pump(reader, there_writer), pump(there_reader, writer))

    server = await asyncio.start_server(accept, address, port)
    async with server:
        await server.serve_forever()


asyncio.run(serve(int(sys.argv[1]), int(sys.argv[2]), *sys.argv[3:]))
