"""The model of the applications that use SQLAlchemy."""

from sqlalchemy import select
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    pass


class Post(Base):
    __tablename__ = "posts"
    id: Mapped[int] = mapped_column(primary_key=True)
    likes: Mapped[int]


def the_post(locks):
    query = select(Post).where(Post.id == 1)
    return query.with_for_update() if locks else query
