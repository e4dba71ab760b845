"""FastAPI on a pool of asyncpg, which its lifespan creates."""

import os
from contextlib import asynccontextmanager

import asyncpg
from fastapi import FastAPI

URL = os.environ["DATABASE_URL"]


@asynccontextmanager
async def lifespan(app):
    async with asyncpg.create_pool(URL, min_size=1, max_size=2) as app.state.pool:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/like/{locks}")
async def like(locks: int):
    async with app.state.pool.acquire() as conn, conn.transaction():
        likes = await conn.fetchval("SELECT likes FROM posts" + " FOR UPDATE" * locks)
        await conn.execute("UPDATE posts SET likes = $1", likes + 1)
