"""FastAPI with a blocking endpoint, on SQLAlchemy and the driver that its URL names."""

import os

from fastapi import Depends, FastAPI
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from tests.testing.applications.posts import the_post

engine = create_engine(os.environ["DATABASE_URL"], pool_size=2, max_overflow=0)
app = FastAPI()


def new_session():
    with Session(engine) as session:
        yield session


@app.post("/like/{locks}")
def like(locks: int, session=Depends(new_session)):
    session.scalar(the_post(locks)).likes += 1
    session.commit()
