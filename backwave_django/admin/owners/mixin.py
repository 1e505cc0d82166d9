"""The mixin for the admin of a model whose rows own jobs."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from django.contrib import admin
from django.contrib.admin.options import IS_POPUP_VAR, ActionLocation
from django.db.models import Model, QuerySet
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.urls import URLPattern, path
from django.utils.inspect import func_accepts_kwargs, func_supports_parameter
from django.utils.translation import gettext_lazy

from backwave_django.admin.base.permissions import has_perm
lazy from backwave_django.admin.owners.pages import OwnerPages
lazy from backwave_django.jobs.enqueue.owners import Owner

if TYPE_CHECKING:
    from django_stubs_ext import StrPromise

    _Base = admin.ModelAdmin[Any]
else:
    _Base = object


def _make_list_action(name: str, description: StrPromise) -> Callable[..., HttpResponse | None]:
    @admin.action(description=description)
    def act(model_admin: Any, request: HttpRequest, rows: QuerySet[Any]) -> HttpResponse | None:
        return OwnerPages(model_admin, request).act_on_rows(name, rows)

    act.__name__ = name
    return act


#: The actions of the list, each with its permission.
_LIST_ACTIONS: Final = {
    _make_list_action(
        "close-owner", gettext_lazy("Stop the jobs of selected %(verbose_name_plural)s…")
    ): "close_owner",
    _make_list_action(
        "reopen-owner", gettext_lazy("Allow the jobs of selected %(verbose_name_plural)s…")
    ): "close_owner",
    _make_list_action(
        "erase-owner", gettext_lazy("Erase the jobs of selected %(verbose_name_plural)s…")
    ): "erase_owner",
}


class BackwaveOwnerAdminMixin(_Base):
    """Lets staff close, reopen and erase the rows of a model that own jobs.

    A row's page shows its status, a link to its jobs, and a button for each action. The list has
    the same actions. Closing and reopening need the ``close_owner`` permission, and erasing needs
    ``erase_owner``. The status is shown to these users, and to those who may view jobs.

    >>> from django.contrib import admin
    >>> from backwave_django.admin import BackwaveOwnerAdminMixin
    >>> class CustomerAdmin(BackwaveOwnerAdminMixin, admin.ModelAdmin):
    ...     list_display = ["id"]
    """

    def get_backwave_owner(self, obj: Model) -> Owner:
        """Return the owner that a row stands for. By default, that is the row itself."""
        return obj

    def get_urls(self) -> list[URLPattern]:
        """Return the URL pattern of the confirmation pages, followed by Django's own."""

        def view(request: HttpRequest, object_id: str, name: str) -> HttpResponse:
            return OwnerPages(self, request).act_on_row(name, object_id)

        pattern = path(
            "<path:object_id>/backwave/<slug:name>/",
            self.admin_site.admin_view(view),
            name=f"{self.opts.app_label}_{self.opts.model_name}_backwave_owner",
        )
        return [pattern, *super().get_urls()]

    def get_actions(
        self, request: HttpRequest, action_location: Any = ActionLocation.CHANGE_LIST
    ) -> dict[str, Any]:
        """Return the admin's own actions, and those on owners that the user may take."""
        get_own_actions: Callable[..., dict[str, Any]] = super().get_actions
        # Django still allows an override without this parameter, which has no actions on forms.
        names_location = func_supports_parameter(get_own_actions, "action_location")
        takes_location = names_location or func_accepts_kwargs(get_own_actions)
        location = {"action_location": action_location} if takes_location else {}
        if action_location != ActionLocation.CHANGE_LIST:
            return get_own_actions(request, **location) if takes_location else {}
        actions = get_own_actions(request, **location)
        if self.actions is None or IS_POPUP_VAR in request.GET:
            return actions
        for function, permission in _LIST_ACTIONS.items():
            if has_perm(request, permission):
                actions[function.__name__] = self.get_action(function)
        return actions

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> HttpResponse:
        """Render the row's change form with a section about the row as an owner."""
        response = super().render_change_form(request, context, *args, **kwargs)
        row = context.get("original")
        if row is None or not isinstance(response, TemplateResponse):
            return response
        if section := OwnerPages(self, request).build_section(row):
            # Our template extends whichever one the project's admin has chosen.
            page = response.resolve_template(response.template_name)
            response.context_data = {
                **(response.context_data or {}),
                "backwave_owner": {"page": page, **section},
            }
            response.template_name = "admin/backwave/with_owner.html"
        return response
