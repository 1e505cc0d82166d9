"""The ``owner`` option: how owners are spelt, and which owner a new job gets.

Closing an owner cancels its jobs, but spares the marked ones.

Code runs in a *scope*, which has the owner that new jobs inherit. A running job opens a scope, and
so does an ``owned_by`` *block*. Every way to start work obeys these rules:

- Work gets its owner when it is built: from ``options``, or else the job type's function, or else
  the scope. It gets its mark from the same three, in the same order.
- A signature or an ``on_commit`` callback keeps the scope of the block that created it, even if it
  is used after that block has ended.
- Work that several owners may share inherits no owner: a job with a unique key, and a stored
  schedule.
- An observer and a rerun get the owner and the mark of the job that they observe or repeat.
- A saved schedule outlasts the code that saved it. So it follows its job type unless ``options``
  states otherwise, and takes no mark from a running job.
"""

import re
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from difflib import get_close_matches
from enum import Enum
from typing import Final, NamedTuple, Protocol

from django.apps import apps
from django.db.models import Model
from msgspec.structs import replace

from backwave_django.core.bounds import MAX_JOB_OWNER_CHARS
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import EdgeMode, LeasedJob, NewJob
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.enqueue.about import format_row, unwrap_enum_member
from backwave_django.jobs.runtime.carried import current_tenant_schema, import_tenants_module
from backwave_django.jobs.validators import check_key
lazy from backwave_django.jobs.enqueue.commit_callbacks import bind_new_callbacks


class Nobody(Enum):
    """As the ``owner`` of a job, ``NOBODY`` marks shared work, which no closing stops.

    >>> with backwave.owned_by("acme"):
    ...     handle = add.options(owner=backwave.NOBODY).enqueue(1, 2)
    >>> backwave.find_jobs(owner="acme")
    []
    """

    NOBODY = "NOBODY"

    def __repr__(self) -> str:
        return "backwave.NOBODY"


NOBODY: Final = Nobody.NOBODY

#: A row, which needs nothing but its key: ``Customer(pk=42)``. Or a string.
type Owner = Model | str
#: Returns the owner of a job from its arguments, or ``None`` to let it inherit one.
type OwnerFunction = Callable[..., Owner | Nobody | None]

#: ``shop.customer:42``, or with the schema of a tenant, ``acme/shop.customer:42``.
_ROW_PATTERN: Final = re.compile(
    r"(?:(?P<schema>[^/:]+)/)?(?P<label>\w+\.\w+)\s*:\s*(?P<pk>.*)", re.DOTALL
)
#: The longest string that is normalized. Normalizing removes padding, so the input may be longer
#: than the stored name, but parsing a far longer one would be costly.
_MAX_SPELLING_CHARS: Final = 10 * MAX_JOB_OWNER_CHARS


class UnknownOwnerModel(InvalidOption):
    """An owner's name looks like that of a row, but its model does not exist."""


class _Attempt(Protocol):
    has_ended: bool


class Scope(NamedTuple):
    """The owner that new jobs inherit, and the owners whose new jobs are ``marked``.

    A job's scope ends with its ``attempt``. A copy of the job's context variables can live on, as
    in an event loop that a module keeps, and must not give its owner to the work of later jobs.

    The scope of an ``owned_by`` block has the ``outer`` one in which the block began.
    """

    owner: str | None = None
    marked: frozenset[str] = frozenset()
    attempt: _Attempt | None = None
    outer: Scope | None = None
    #: Those of the ``marked`` owners whose mark comes from a block, and not from the running job.
    marked_by_block: frozenset[str] = frozenset()
    #: Whether this is a block that names no owner.
    keeps_owner: bool = False

    def __deepcopy__(self, _memo: object) -> Scope:
        """Return the scope itself, because scopes are told apart by their identity."""
        return self


_NO_SCOPE: Final = Scope()
owner_scope: Final[ContextVar[Scope | None]] = ContextVar("backwave_owner", default=None)
#: While an ``on_commit`` callback runs, the scope of the block that registered it. There, a job
#: with a unique key gets no owner instead of an error, which after the commit would lose the job.
_scope_after_commit: Final[ContextVar[Scope | None]] = ContextVar(
    "backwave_owner_after_commit", default=None
)


class _ThreadState(threading.local):
    #: The scope of the synchronous job that this thread is running. An ``asyncio.Runner`` that is
    #: reused runs code with the context variables of an earlier job, so ``owner_scope`` may be that
    #: job's. This scope then takes its place.
    scope: Scope | None = None


this_thread: Final = _ThreadState()


def _get_scope() -> Scope:
    """Return the scope that applies to the caller, ignoring one that another job has left."""
    scope = owner_scope.get()
    own = this_thread.scope
    if own is not None and (scope is None or scope.attempt is not own.attempt):
        scope = own
    if scope is None or (scope.attempt is not None and scope.attempt.has_ended):
        return _NO_SCOPE
    return scope


def scope_of_job(job: LeasedJob, *, attempt: _Attempt | None = None) -> Scope | None:
    """Return the value of ``owner_scope`` for the code of a job."""
    if job.owner is None:
        return None
    marked = [job.owner] if job.exemption is Exemption.MARKED else []
    return Scope(job.owner, frozenset(marked), attempt)


@contextmanager
def owned_by(owner: Owner | Nobody | None, *, even_if_closed: bool = False) -> Iterator[None]:
    """Make ``owner`` the owner of the work that the block starts, unless that work names its own.

    ``owner`` is a model instance, a string or ``NOBODY``. With ``None``, the owner stays as it is.
    With ``even_if_closed=True``, the owner's new work runs even if the owner is closed. Both also
    apply in the ``on_commit`` callbacks that the block registers.

    Raises ``InvalidOption``.

    >>> with backwave.owned_by("acme"):
    ...     handle = add.enqueue(1, 2)
    >>> backwave.find_jobs(owner="acme") == [handle]
    True
    """
    scope = _get_scope()
    scope = scope._replace(outer=scope, keeps_owner=owner is None)
    if owner is NOBODY:
        scope = scope._replace(owner=None)
    elif owner is not None:
        scope = scope._replace(owner=format_owner(owner))
    if check_mark(even_if_closed) and scope.owner is not None:
        scope = scope._replace(
            marked=scope.marked | {scope.owner},
            marked_by_block=scope.marked_by_block | {scope.owner},
        )
    previous = owner_scope.get()
    owner_scope.set(scope)
    try:
        with bind_new_callbacks(lambda: _reenter_after_commit(scope)):
            yield
    finally:
        # ``ContextVar.reset`` would not do. Under ASGI, a middleware may enter and exit the block
        # in different contexts, where the token is invalid. And a block in a generator may end
        # after the block around it, whose owner must not come back then.
        if _is_within(owner_scope.get(), scope):
            owner_scope.set(previous)


@contextmanager
def _reenter_after_commit(scope: Scope) -> Iterator[None]:
    # Set the very same object, because ``resume_block`` compares scopes by their identity.
    with owner_scope.set(scope), _scope_after_commit.set(scope):
        yield


def _has_owner_of_committed_block(scope: Scope) -> bool:
    """Return whether ``scope`` has its owner from the block whose commit callback is running."""
    if scope is _scope_after_commit.get():
        return True
    outer = scope.outer
    return scope.keeps_owner and outer is not None and _has_owner_of_committed_block(outer)


def _is_within(inner: Scope | None, scope: Scope) -> bool:
    """Return whether ``inner`` is ``scope``, or belongs to a block that began inside it."""
    while inner is not None and inner is not scope:
        inner = inner.outer
    return inner is scope


def get_scope_of_block() -> Scope | None:
    """Return the scope of the innermost ``owned_by`` block, or ``None`` outside such a block."""
    scope = _get_scope()
    return None if scope.outer is None else scope


def resume_block(block: Scope | None) -> AbstractContextManager[object]:
    """Return a context manager in which jobs inherit from a ``block`` that the caller has left.

    A signature uses this to keep the owner of the block that created it. It changes nothing if the
    caller has entered another block or job since, because that one wins.
    """
    if block is not None and _is_within(block.outer, _get_scope()):
        return owner_scope.set(block)
    return nullcontext()


def current_owner() -> str | None:
    """Return the owner that a job would inherit here, or ``None``.

    That is the owner of the innermost ``owned_by`` block, or else of the running job. A job type
    with a unique key inherits its owner only if you pass this function as its ``owner``.

    >>> with backwave.owned_by("acme"):
    ...     backwave.current_owner()
    'acme'
    """
    return _get_scope().owner


def is_in_unmarked_scope_of(owner: str) -> bool:
    """Return whether closing ``owner`` would cancel the work that the caller starts."""
    scope = _get_scope()
    return scope.owner == owner and owner not in scope.marked


def is_marked_by_block(owner: str | None) -> bool:
    """Return whether an ``owned_by`` block around the caller marks the new work of ``owner``."""
    return owner in _get_scope().marked_by_block


def check_mark(even_if_closed: object) -> bool:
    """Return a valid value of ``even_if_closed``. Raises ``InvalidOption``."""
    if not isinstance(even_if_closed, bool):
        raise InvalidOption("even_if_closed", even_if_closed, "must be True or False")
    return even_if_closed


def check_owner_option(owner: object) -> str | Nobody | Callable[[], str | None]:
    """Return the ``owner`` of ``options()``, with a row as a string. Raises ``InvalidOption``."""
    if owner is NOBODY:
        return NOBODY
    if owner is current_owner:
        return current_owner
    return format_owner(owner)


def format_owner(owner: object) -> str:
    """Return the stored name of an owner, such as ``shop.customer:42``. Raises ``InvalidOption``.

    A row has the same name whether it is given as an instance or as a string.
    """
    if isinstance(owner, Model):
        name = _add_schema(_format_root_row(owner), schema=None)
    elif not isinstance(owner, str):
        hint = "must be a model instance, such as Customer(pk=42), or a string"
        raise InvalidOption("owner", owner, hint)
    elif owner == current_owner():  # It may name a row of another schema than the current one.
        return str(owner)
    elif len(owner) > _MAX_SPELLING_CHARS:
        name = owner  # It is refused below.
    else:
        name = _normalize_name(strip_invisible(str(unwrap_enum_member(owner))))
    return check_key("owner", name, max_chars=MAX_JOB_OWNER_CHARS)


def _normalize_name(text: str) -> str:
    match = _ROW_PATTERN.fullmatch(text)
    model = None if match is None else _find_model(match["label"], text=text)
    if match is None or model is None:
        return text
    if not match["pk"]:
        raise InvalidOption("owner", text, "must end in a primary key, as in shop.customer:42")
    _refuse_composite_key(model)
    return _add_schema(_format_root_row(model(pk=match["pk"])), schema=match["schema"])


def _format_root_row(row: Model) -> str:
    """Name a row after its topmost parent, with which it shares its key in multi-table inheritance.

    Otherwise, closing a ``Company`` would not stop the jobs of the same row as a ``Customer``.
    """
    _refuse_composite_key(row.__class__)  # The type() of request.user is a lazy wrapper.
    while (link := row._meta.pk.remote_field) is not None and link.parent_link:  # noqa: SLF001 - documented
        row = link.model(pk=row.pk)
    return format_row(row, option="owner")


def _refuse_composite_key(model: type[Model]) -> None:
    meta = model._meta  # noqa: SLF001 - documented
    if meta.is_composite_pk:
        hint = "has a composite primary key: use a string of your own as the owner"
        raise InvalidOption("owner", meta.label, hint)


def _find_model(label: str, *, text: str) -> type[Model] | None:
    """Return the model with a label, or ``None`` if the label resembles none, as a host name does.

    A misspelt model is an error, because closing that owner would silently stop nothing.
    """
    try:
        return apps.get_model(label)
    except LookupError:
        models = {model._meta.label_lower.lower(): model for model in apps.get_models()}  # noqa: SLF001 - documented
    label = label.lower()
    if label in models:
        return models[label]
    app, _dot, name = label.partition(".")
    meant = get_close_matches(label, models, n=1, cutoff=0.85)
    meant += [each for each in models if each.endswith(f".{name}")]
    if meant or any(each.startswith(f"{app}.") for each in models):
        advice = f"did you mean {meant[0]}?" if meant else "check the model's name"
        raise UnknownOwnerModel("owner", text, f"no model has the label {label}: {advice}")
    return None


def _add_schema(row: str, *, schema: str | None) -> str:
    """Put the tenant's schema before the name of a row, if each tenant has its own such rows."""
    tenants = import_tenants_module()
    if tenants is None or not tenants.is_per_tenant_model(row):
        if schema is not None:
            raise InvalidOption("owner", f"{schema}/{row}", f"belongs to no tenant: write {row}")
        return row
    current = current_tenant_schema()
    if current is not None and schema not in {None, current}:
        hint = "belongs to another tenant: use that tenant's schema or the public one"
        raise InvalidOption("owner", f"{schema}/{row}", hint)
    schema = schema or current
    if schema is not None:
        return f"{schema}/{row}"
    if not tenants.is_shared_model(row):
        hint = f"each tenant has its own such row: activate the tenant, or write SCHEMA/{row}"
        raise InvalidOption("owner", row, hint)
    return row


def check_owner_is_of_current_tenant(name: str) -> None:
    """Raise ``InvalidOption`` inside a tenant, if the jobs of other tenants may have this owner.

    A string or a shared row is the same owner in every schema.
    """
    tenants = import_tenants_module()
    schema = current_tenant_schema()
    if tenants is None or schema is None or name.startswith(f"{schema}/"):
        return
    tenant = tenants.find_tenant_row(schema)
    if tenant is None or name != format_owner(tenant):
        hint = (
            f"may have jobs in other tenants than {schema!r}: change it from the public schema, or "
            f"give this tenant's jobs an owner that starts with '{schema}/'"
        )
        raise InvalidOption("owner", name, hint)


def add_owner(
    job: NewJob, stated: object, *, even_if_closed: bool | None, may_inherit: bool
) -> NewJob:
    """Return ``job`` with its owner, and any exemption from a closing. Raises ``InvalidOption``.

    ``stated`` is the owner from the options or from the job type's function, or ``None``. With
    ``even_if_closed=None``, the job is marked if its scope says so.
    """
    if stated is NOBODY:
        return replace(job, is_shared=True)
    scope = _get_scope() if may_inherit else _NO_SCOPE
    owner = scope.owner if stated is None else format_owner(stated)
    if owner is None:
        return job
    if stated is None and job.unique_key is not None:
        if _has_owner_of_committed_block(scope):
            return job
        hint = (
            f"{job.wire_name} has a unique key, so its job may serve several owners, and inherits "
            "none: pass owner=backwave.current_owner to inherit it anyway, or owner=backwave.NOBODY"
        )
        raise InvalidOption("owner", None, hint)
    is_marked = owner in scope.marked if even_if_closed is None else even_if_closed
    owned = replace(job, owner=owner, exemption=Exemption.MARKED if is_marked else None)
    return exempt_if_cleanup(owned)


def exempt_if_cleanup(job: NewJob) -> NewJob:
    """Return ``job``, exempt from its owner's closing if it runs however its parents end.

    Such a job has ``after_mode="on_any"``, and typically cleans up after its parents.
    """
    if job.owner is None or job.exemption is not None:
        return job
    if any(mode is EdgeMode.ON_ANY for _parent, mode in job.parents):
        return replace(job, exemption=Exemption.CLEANUP)
    return job
