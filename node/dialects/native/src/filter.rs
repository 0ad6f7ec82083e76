//! Lists with a filter. It sees a row as Consul's API shows it, so that an expression means the same in both.

use std::sync::Arc;

use spine_core::{CheckView, Endpoint, Instance, Node, Query, Rejection};
use spine_model::{
    filter::{CATALOG_SERVICE, CHECK, Cancellation, ENDPOINT, Fields, Filter, NODE, SERVICE},
    wire::{CatalogServiceWire, CheckWire, EndpointWire, NodeWire, ServiceWire},
};
use spine_proto::v1;
use spine_registry::{Context, Error, Read, workers::Effort};

use super::Api;

/// Selectors of one kind of list, and the form of a row on which they are evaluated.
pub(super) struct Selectors<Row> {
    fields: &'static Fields,
    /// Evaluates a filter on a row of this datacenter.
    holds: fn(&Filter, &Row, &str) -> bool,
}

pub(super) const NODES: Selectors<Node> = Selectors {
    fields: &NODE,
    holds: |filter, node, datacenter| filter.holds(&NodeWire::of(node, datacenter)),
};
pub(super) const SERVICES: Selectors<Endpoint> = Selectors {
    fields: &CATALOG_SERVICE,
    holds: |filter, row, datacenter| {
        filter.holds(&CatalogServiceWire::of(&row.node, &row.instance, datacenter))
    },
};
pub(super) const ENDPOINTS: Selectors<Endpoint> = Selectors {
    fields: &ENDPOINT,
    holds: |filter, endpoint, datacenter| filter.holds(&EndpointWire::of(endpoint, datacenter)),
};
pub(super) const INSTANCES: Selectors<Instance> =
    Selectors { fields: &SERVICE, holds: |filter, instance, _| filter.holds(&ServiceWire::of(instance)) };
pub(super) const CHECKS: Selectors<CheckView> =
    Selectors { fields: &CHECK, holds: |filter, view, _| filter.holds(&CheckWire::of_view(view)) };

/// Filter of one request, which may have none.
pub(super) struct RowFilter<Row> {
    /// The filter, and the name of the datacenter.
    filter: Option<(Filter, Arc<str>)>,
    selectors: Selectors<Row>,
}

impl<Row> RowFilter<Row> {
    pub(super) fn keeps(&self, row: &Row) -> bool {
        let holds = self.selectors.holds;
        self.filter.as_ref().is_none_or(|(filter, datacenter)| holds(filter, row, datacenter))
    }

    /// True if the request has a filter. The response says so, because older servers ignore filters.
    pub(super) fn is_set(&self) -> bool {
        self.filter.is_some()
    }
}

impl Api {
    /// Like [`Api::answer`], and passes the compiled `expression` to `respond`. A costly one is evaluated on the
    /// threads for filters. `datacenter` is the field of the request.
    pub(super) async fn answer_filtered<Q: Query + 'static, Row: 'static, T: Send + 'static>(
        &self,
        cx: &Context,
        datacenter: &str,
        query: Q,
        expression: &str,
        selectors: Selectors<Row>,
        respond: impl FnOnce(Q::Value, &RowFilter<Row>, v1::ReadHeader) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (own, named) = (self.registry.status().datacenter, datacenter.to_owned());
        let link = (!datacenter.is_empty() && datacenter != &*own).then(|| Arc::<str>::from(datacenter));
        let respond = move |value, filter: &RowFilter<Row>, header| {
            respond(value, filter, v1::ReadHeader { datacenter: named, ..header })
        };
        if expression.is_empty() {
            let all = RowFilter { filter: None, selectors };
            let view = self.registry.consistent_view(cx).await?.in_link(link);
            return self
                .answer_from(view, Effort::Brief, query, move |value, header| respond(value, &all, header))
                .await;
        }
        let compiled = Arc::new(self.workers().filters.compile(&*self.registry, cx, expression).await?);
        let _cancellation = Cancellation(compiled.clone());
        let filter = compiled.for_fields(selectors.fields);
        let filter = filter.map_err(|error| Rejection::Invalid(format!("invalid filter: {error}").into()))?;
        let filter = RowFilter { filter: Some((filter, link.clone().unwrap_or(own))), selectors };
        let view = self.registry.consistent_view(cx).await?.in_link(link);
        let (is_large, client) = (view.is_large(&query), view.client());
        let api = self.clone();
        let work = move || api.ask_view(&view, &query).map(|(value, header)| respond(value, &filter, header));
        let response = match self.workers().filters.queue(&compiled, is_large) {
            Some(queue) => queue.run(&client, work).await?,
            None if is_large => self.workers().try_make(&client, Effort::Brief, work).await?,
            None => work(),
        }?;
        // A filter without steps left keeps no row, so the page would lack some.
        compiled.check_completed().map_err(|error| Rejection::Invalid(error.to_string().into()))?;
        Ok(response)
    }
}
