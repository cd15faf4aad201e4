#!/usr/bin/env python3
"""Forwards TCP from a port of this host to another: a network that a test can cut.

Stopped by SIGSTOP it is a network that loses everything and says nothing; after SIGCONT what the
kernel kept goes on, as after a partition.

forwarder.py PORT TARGET_PORT [ADDRESS [TARGET_ADDRESS]]      both addresses default to 127.0.0.1
"""

import asyncio
import sys


async def pump(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    finally:
        writer.close()


async def serve(port, target, address="127.0.0.1", target_address="127.0.0.1"):
    async def accept(reader, writer):
        try:
            there_reader, there_writer = await asyncio.open_connection(target_address, target)
        except OSError:
            writer.close()
            return
        await asyncio.gather(pump(reader, there_writer), pump(there_reader, writer))

    server = await asyncio.start_server(accept, address, port)
    async with server:
        await server.serve_forever()


asyncio.run(serve(int(sys.argv[1]), int(sys.argv[2]), *sys.argv[3:]))
