"""FastAPI with an async endpoint, on SQLAlchemy and the driver that its URL names."""

import os

from fastapi import FastAPI
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from tests.testing.applications.posts import the_post

engine = create_async_engine(os.environ["DATABASE_URL"], pool_size=2, max_overflow=0)
app = FastAPI()


@app.post("/like/{locks}")
async def like(locks: int):
    async with AsyncSession(engine) as session:
        post = await session.scalar(the_post(locks))
        post.likes += 1
        await session.commit()
