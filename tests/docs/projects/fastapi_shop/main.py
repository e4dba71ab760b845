"""A shop on FastAPI and SQLAlchemy."""

import os

from fastapi import FastAPI, HTTPException
from sqlalchemy import ForeignKey, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

engine = create_engine(os.environ["DATABASE_URL"])
app = FastAPI()


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int]


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item_id: Mapped[int] = mapped_column(ForeignKey(Item.id))


@app.post("/items/{item_id}/orders")
def order(item_id: int):
    with Session(engine) as session, session.begin():
        item = session.get(Item, item_id)
        if item.stock < 1:
            raise HTTPException(409, "sold out")
        item.stock -= 1
        session.add(Order(item_id=item_id))
