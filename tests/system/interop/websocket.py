"""Sends each line of standard input over a WebSocket, and prints the received messages: websocket.py URL"""

import sys
import threading

from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

with connect(sys.argv[1]) as socket:
    threading.Thread(target=lambda: [socket.send(line) for line in sys.stdin], daemon=True).start()
    try:
        while True:
            print(socket.recv())
    except ConnectionClosed as closed:
        print("closed properly" if closed.rcvd else "lost")
