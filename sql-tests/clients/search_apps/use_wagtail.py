"""Wagtail: migrates, publishes pages, and searches them with its PostgreSQL backend.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
"""

import os
import secrets

import django
from django.conf import settings
from django.core.management import call_command

TITLES = {
    "a": "Baking rye bread",
    "b": "Bread, more bread",
    "c": "The baker's apple cakes",
    "d": "Bread of rye and apples",
}


def install():
    settings.configure(
        SECRET_KEY=secrets.token_hex(),
        DATABASES={
            "default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
        },
        INSTALLED_APPS=[
            *(f"wagtail.{it}" for it in ["admin", "documents", "images", "search", "users"]),
            "wagtail",
            "taggit",
            *(f"django.contrib.{it}" for it in ["auth", "contenttypes", "postgres"]),
        ],
        LANGUAGE_CODE="en",
        STATIC_URL="/static/",
        WAGTAILSEARCH_BACKENDS={
            "default": {"BACKEND": "wagtail.search.backends.database", "SEARCH_CONFIG": "english"}
        },
    )
    django.setup()
    call_command("migrate", verbosity=0)


def slugs(pages):
    return "".join(sorted(page.slug for page in pages))


def search():
    # Models can be imported only after `django.setup`.
    from wagtail.documents.models import Document
    from wagtail.models import Page
    from wagtail.search.backends import get_search_backend
    from wagtail.search.query import Boost, Fuzzy, Phrase, PlainText

    backend = get_search_backend()
    assert type(backend).__name__ == "PostgresSearchBackend"
    home = Page.objects.get(depth=2)
    for slug, title in TITLES.items():
        home.add_child(instance=Page(title=title, slug=slug, live=False)).save_revision().publish()
    pages = Page.objects.child_of(home).live()

    for query, expected in [
        ("breads", "abd"),
        ("baked", "a"),
        ("baker's", "c"),
        ("the", ""),
        (PlainText("rye apple", operator="and"), "d"),
        (PlainText("rye apple", operator="or"), "acd"),
        (Phrase("rye bread"), "a"),
        (PlainText("bread") & ~PlainText("rye"), "b"),
    ]:
        found = slugs(pages.search(query))
        assert found == expected, (query, found)
    assert slugs(pages.autocomplete("bak")) == "ac"
    assert slugs(pages.search("apple", fields=["title"])) == "cd"
    assert pages.search("bread").count() == 3
    assert pages.search("bread").facet("depth") == {3: 3}
    assert pages.search(PlainText("bread") | Boost(PlainText("cake"), 10))[0].slug == "c"

    call_command("update_index", verbosity=0)
    ranked = [(it.slug, round(it.score, 3)) for it in pages.search("bread").annotate_score("score")]
    assert ranked == [("b", 0.395), ("d", 0.105), ("a", 0.105)], ranked

    page = pages.get(slug="a")
    page.title = "Cooking soup"
    page.save_revision().publish()
    pages.get(slug="b").unpublish()
    assert slugs(pages.search("bread")) == "d" and slugs(pages.search("cooked")) == "a"
    pages.get(slug="d").delete()
    assert slugs(Page.objects.search("bread")) == "b"

    menu = Document.objects.create(title="Menu", file="menu.pdf")
    menu.tags.add("desserts")
    menu.save()
    assert list(backend.search("dessert", Document)) == [menu]

    call_command("enable_unaccent")
    call_command("enable_trigram")
    assert slugs(pages.search(Fuzzy("cookng"))) == "a"
    assert slugs(pages.search(Fuzzy("söüp", unaccent=True))) == "a"


install()
search()
print("Wagtail ok")
