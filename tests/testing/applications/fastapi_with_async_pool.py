"""FastAPI on the async pool of psycopg 3, which its lifespan opens."""

import os
from contextlib import asynccontextmanager

from fastapi import FastAPI
from psycopg_pool import AsyncConnectionPool

pool = AsyncConnectionPool(os.environ["DATABASE_URL"], min_size=1, max_size=2, open=False)


@asynccontextmanager
async def lifespan(app):
    async with pool:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/like/{locks}")
async def like(locks: int):
    async with pool.connection() as conn:
        cursor = await conn.execute("SELECT likes FROM posts" + " FOR UPDATE" * locks)
        await conn.execute("UPDATE posts SET likes = %s", [(await cursor.fetchone())[0] + 1])
