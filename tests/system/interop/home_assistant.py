"""Exercises a hub as Home Assistant does, through aiontfy: home_assistant.py URL [NAME PASSWORD]"""

import asyncio
import sys

from aiontfy import Message, Ntfy
from aiontfy.types import HttpAction, ViewAction
from yarl import URL

TOPICS = ["ops", "alarms"]


def show(notification):
    fields = ["event", "topic", "sequence_id", "title", "message", "priority", "tags", "click", "content_type"]
    values = [f"{name}={getattr(notification, name)}" for name in fields if getattr(notification, name)]
    values += [f"action={action.label}" for action in notification.actions]
    if notification.attachment:
        values.append(f"file={notification.attachment.name}, {notification.attachment.type}, {notification.attachment.size}")
    print("; ".join(values))


async def main(url, name=None, password=None):
    async with Ntfy(url, username=name, password=password) as hub:
        account = await hub.account()
        print("account", account.username, account.role)
        if name:
            token = (await hub.generate_token("Home Assistant")).token
            async with Ntfy(url, token=token) as token_client:
                print("with a token", (await token_client.account()).username)
        await hub.version()
        await hub.can_subscribe(TOPICS)
        received = asyncio.Queue()
        subscription = asyncio.create_task(hub.subscribe(TOPICS, received.put_nowait))
        show(await received.get())
        door = URL("https://door.example/open")
        actions = [ViewAction(label="Look, now", url=door), HttpAction(label="Open it", url=door, body='{"for": 1}')]
        leak = Message(
            topic="alarms", title="Leck", message="Wasser im Keller: **2 cm**", priority=5, tags=["house", "water"],
            click=door, markdown=True, sequence_id="cellar", actions=actions,
        )  # fmt: skip
        photo = Message(topic="ops", title="Tür", message="two\nlines", filename="door.png", actions=actions)
        for reply in [
            await hub.publish(leak),
            await hub.publish(photo, b"\x89PNG\r\n\x1a\n"),
            await hub.clear("alarms", "cellar"),
            await hub.delete("alarms", "cellar"),
        ]:
            assert await received.get() == reply, "the reply must match the delivered message"
            show(reply)
        print("messages", (await hub.stats()).messages)
        subscription.cancel()


asyncio.run(main(*sys.argv[1:]))
