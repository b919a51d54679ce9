"""Ordinary jobs of LangGraph, RedisVL and Redis OM. Each function prepares one, and returns a round of it."""

import operator
import zlib
from collections.abc import Callable
from typing import Annotated, TypedDict

import redis
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import END, START, StateGraph
from langgraph.store.redis import RedisStore
from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, SchemaDetector
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.query.filter import Tag
from redisvl.utils.vectorize import CustomVectorizer

Round = Callable[[int], None]
DIMENSIONS = 64


def embed(text: str, **_: object) -> list[float]:
    """Counts words, so that texts with common words are near each other."""
    vector = [0.0] * DIMENSIONS
    for word in text.lower().split():
        vector[zlib.crc32(word.encode()) % DIMENSIONS] += 1
    return vector


class Conversation(TypedDict):
    messages: Annotated[list[str], operator.add]


def checkpointer(url: str) -> Round:
    saver = RedisSaver(redis_url=url)
    saver.setup()
    builder = StateGraph(Conversation)
    builder.add_node("answer", lambda state: {"messages": [f"answer {len(state['messages'])}"]})
    builder.add_edge(START, "answer")
    builder.add_edge("answer", END)
    graph = builder.compile(checkpointer=saver)

    def converse(number: int) -> None:
        thread = {"configurable": {"thread_id": f"user-{number}@example.org"}}
        graph.invoke({"messages": ["hello"]}, thread)
        assert graph.invoke({"messages": ["again"]}, thread)["messages"] == ["hello", "answer 1", "again", "answer 3"]

        history = list(graph.get_state_history(thread))
        assert [state.metadata["step"] for state in history] == [4, 3, 2, 1, 0, -1]
        assert graph.invoke({"messages": ["fork"]}, history[3].config)["messages"] == ["hello", "answer 1", "fork", "answer 3"]

        saver.delete_thread(thread["configurable"]["thread_id"])
        assert not list(saver.list(thread))

    return converse


def store(url: str) -> Round:
    index = {"dims": DIMENSIONS, "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}
    memories = RedisStore(redis.Redis.from_url(url), index=index)
    memories.setup()

    def remember(number: int) -> None:
        namespace = (f"user{number:05}", "memories")
        memories.put(namespace, "food", {"text": "likes green tea", "kind": "taste"})
        memories.put(namespace, "city", {"text": "lives in Paris", "kind": "fact"})
        memories.put(namespace, "city", {"text": "lives in Lisbon", "kind": "fact"})

        assert memories.get(namespace, "city").value["text"] == "lives in Lisbon"
        assert [item.key for item in memories.search(namespace, query="green tea", limit=1)] == ["food"]
        assert [item.key for item in memories.search(namespace[:1], filter={"kind": "fact"})] == ["city"]
        assert memories.list_namespaces(prefix=namespace[:1]) == [namespace]

        memories.delete(namespace, "food")
        assert [item.key for item in memories.search(namespace)] == ["city"]

    return remember


def semantic_cache(url: str) -> Round:
    def connect() -> SemanticCache:
        fields = [{"name": "user", "type": "tag"}]
        return SemanticCache("answers", redis_url=url, vectorizer=CustomVectorizer(embed), distance_threshold=0.2, ttl=600, filterable_fields=fields)

    connect()
    # The second instance compares its schema with the reply of FT.INFO.
    cache = connect()

    def ask(number: int) -> None:
        own = Tag("user") == f"user-{number}"
        assert not cache.check("what is the capital of France", filter_expression=own)
        key = cache.store("what is the capital of France", f"Paris {number}", filters={"user": f"user-{number}"})

        assert [hit["response"] for hit in cache.check("what is the capital city of France", filter_expression=own)] == [f"Paris {number}"]
        assert not cache.check("how do kettles work", filter_expression=own)
        cache.drop(keys=[key])
        assert not cache.check("what is the capital of France", filter_expression=own)

    return ask


def object_mapper(url: str) -> Round:
    connection = redis.Redis.from_url(url, decode_responses=True)

    class Address(EmbeddedJsonModel, index=True):
        city: str = Field(index=True)

        class Meta:
            embedded = True
            database = connection

    class Customer(JsonModel, index=True):
        batch: int = Field(index=True)
        email: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        skills: list[str] = Field(index=True)
        about: str = Field(index=True, full_text_search=True)
        address: Address

        class Meta:
            database = connection

    class Visit(HashModel, index=True):
        page: str = Field(index=True)
        seconds: float = Field(index=True)

        class Meta:
            database = connection

    SchemaDetector(conn=connection).run()

    def query(number: int) -> None:
        for name, age, city in [("ada", 36, "London"), ("alan", 41, "New York"), ("grace", 85, "New York")]:
            about = f"{name} enjoys writing compilers"
            Customer(batch=number, email=f"{name}@example.org", age=age, skills=["logic", name], about=about, address=Address(city=city)).save()

        def ages(*conditions: object) -> list[int]:
            return [found.age for found in Customer.find(Customer.batch == number, *conditions).sort_by("-age").all()]

        assert ages() == [85, 41, 36]
        assert ages((Customer.age < 40) | (Customer.email == "grace@example.org")) == [85, 36]
        assert ages(Customer.address.city == "New York", ~(Customer.age > 50)) == [41]
        assert ages(Customer.skills << ["ada"]) == [36]
        assert ages(Customer.about % "compiler", Customer.email != "ada@example.org") == [85, 41]
        Customer.find(Customer.batch == number, Customer.age > 50).delete()
        assert Customer.find(Customer.batch == number).count() == 2

        visit = Visit(page=f"/item/{number}", seconds=1.5).save()
        assert Visit.find(Visit.page == f"/item/{number}", Visit.seconds >= 1).first().pk == visit.pk

    return query


JOBS = [checkpointer, store, semantic_cache, object_mapper]
